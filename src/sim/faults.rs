//! The choice of faults for random runs.

/// Selects the kinds and the number of faults in random runs.
///
/// Each run omits some of the selected kinds and favors others, so that runs differ from each other.
///
/// ```
/// use streamraft::sim::{Cluster, Faults};
///
/// // Between 5 and 20 times per run, a node freezes.
/// let faults = Faults::none().pauses().steps(5, 20);
/// println!("{}", Cluster::elections([1, 2, 3]).faults(faults).check(0..10)?);
/// # Ok::<(), streamraft::sim::Failure>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Faults {
    pub(super) crashes: bool,
    pub(super) lost_disks: bool,
    pub(super) cuts: bool,
    pub(super) pauses: bool,
    pub(super) stalls: bool,
    pub(super) clocks: bool,
    pub(super) conditions: bool,
    pub(super) inputs: bool,
    pub(super) steps: (u64, u64),
}

impl Faults {
    /// Selects all kinds of faults, with 10 to 80 faults per run.
    #[must_use]
    pub const fn all() -> Self {
        Self::none()
            .crashes()
            .lost_disks()
            .cuts()
            .pauses()
            .stalls()
            .clocks()
            .conditions()
            .inputs()
    }

    /// Selects no faults. Add the kinds that you want with the other methods.
    #[must_use]
    pub const fn none() -> Self {
        Self {
            crashes: false,
            lost_disks: false,
            cuts: false,
            pauses: false,
            stalls: false,
            clocks: false,
            conditions: false,
            inputs: false,
            steps: (10, 80),
        }
    }

    /// Adds crashes, power losses and restarts.
    #[must_use]
    pub const fn crashes(mut self) -> Self {
        self.crashes = true;
        self
    }

    /// Adds disk losses.
    ///
    /// Some nodes return with an empty disk. In clusters with [spare nodes](super::Builder::spares), other nodes never
    /// return, and each is replaced by a spare. In clusters that only elect leaders, all disks can be lost, one after
    /// the other.
    #[must_use]
    pub const fn lost_disks(mut self) -> Self {
        self.lost_disks = true;
        self
    }

    /// Adds network partitions, links that are cut in one direction or both, and dropped connections.
    #[must_use]
    pub const fn cuts(mut self) -> Self {
        self.cuts = true;
        self
    }

    /// Adds process pauses. Some pauses also cut all links from the node.
    ///
    /// If the lease can grow, some runs of the built-in clusters also have a host that degrades: its pauses keep getting longer.
    #[must_use]
    pub const fn pauses(mut self) -> Self {
        self.pauses = true;
        self
    }

    /// Adds disks that stall for a while. In some runs, one disk stays stalled until the end.
    #[must_use]
    pub const fn stalls(mut self) -> Self {
        self.stalls = true;
        self
    }

    /// Adds clocks that run fast or slow, within [`Config::max_clock_drift`](crate::Config::max_clock_drift).
    #[must_use]
    pub const fn clocks(mut self) -> Self {
        self.clocks = true;
        self
    }

    /// Adds messages that are lost, duplicated or late, slow disks, and networks with or without proxies.
    #[must_use]
    pub const fn conditions(mut self) -> Self {
        self.conditions = true;
        self
    }

    /// Adds random [inputs](super::Builder::inputs).
    #[must_use]
    pub const fn inputs(mut self) -> Self {
        self.inputs = true;
        self
    }

    /// Sets the minimum and maximum number of faults per run. The defaults are 10 and 80.
    #[must_use]
    pub const fn steps(mut self, least: u64, most: u64) -> Self {
        self.steps = (least, most);
        self
    }
}
