//! The report of a run that broke an invariant.

use std::fmt;
use std::time::Duration;

/// The report of a run that violated an invariant.
///
/// `Display` and `Debug` print the same report: the seed, the violated invariant, the faults that led to it, and a
/// chart of the most recent messages.
#[derive(Clone, PartialEq, Eq)]
pub struct Failure(Box<Report>);

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) seed: u64,
    pub(super) invariant: &'static str,
    pub(super) cause: String,
    pub(super) at: Duration,
    pub(super) steps: Vec<String>,
    pub(super) chart: String,
    pub(super) replay: String,
}

impl Failure {
    pub(super) fn new(report: Report) -> Self {
        Self(Box::new(report))
    }

    /// Returns the seed of the run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.0.seed
    }

    /// Returns the name of the violated invariant.
    #[must_use]
    pub fn invariant(&self) -> &'static str {
        self.0.invariant
    }

    /// Returns the invariant's description of the violation.
    #[must_use]
    pub fn cause(&self) -> &str {
        &self.0.cause
    }

    /// Returns the virtual time of the failure, measured from the start of the run.
    #[must_use]
    pub fn at(&self) -> Duration {
        self.0.at
    }

    /// Returns the faults and inputs that led to the failure, each with its time. A random run is shrunk to the few
    /// steps that it needs to fail.
    #[must_use]
    pub fn steps(&self) -> &[String] {
        &self.0.steps
    }

    /// Returns a text chart of the most recent messages, with one column per node.
    #[must_use]
    pub fn chart(&self) -> &str {
        &self.0.chart
    }

    /// Returns the [chart](Self::chart) as JSON, with one object per line and a final line for the violated invariant.
    ///
    /// To watch the run, write the result to a file and open that file on the web page of the `dashboard` example.
    ///
    /// [`Builder::chart_lines`](super::Builder::chart_lines) sets the maximum length of the chart.
    #[must_use]
    pub fn replay(&self) -> &str {
        &self.0.replay
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report {
            seed,
            invariant,
            cause,
            at,
            steps,
            chart,
            replay: _,
        } = &*self.0;
        writeln!(f, "seed {seed}: {invariant}: {cause}, at {at:?}")?;
        for step in steps {
            writeln!(f, "  {step}")?;
        }
        write!(f, "\n{chart}")
    }
}

impl fmt::Debug for Failure {
    /// Prints the report, because `unwrap` in a test shows the `Debug` form.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n{self}")
    }
}

impl std::error::Error for Failure {}
