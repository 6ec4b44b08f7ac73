//! The options of the example.

use std::time::Duration;

use lexopt::{Arg, Error, ValueExt};

pub(crate) const HELP: &str = "\
Watch a cluster elect, lose and change its leader

Usage: cluster [OPTIONS]

Options:
      --nodes <NUMBER>               How many nodes there are at first, 1 to 9 [default: 3]
      --for <DURATION>               How long to watch the cluster at the end, such as 3s or 500ms [default: 1s]
      --election-timeout <DURATION>  How long a leader may be silent before another is elected [default: 300ms]
  -v, --verbose                      Also print each change of a node's state, with its term
  -h, --help                         Print help
";

pub(crate) struct Args {
    pub(crate) nodes: u8,
    pub(crate) watch: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) is_verbose: bool,
}

impl Args {
    /// `None`: the user asked for help.
    pub(crate) fn parse() -> Result<Option<Self>, Error> {
        let mut args = Self {
            nodes: 3,
            watch: Duration::from_secs(1),
            election_timeout: Duration::from_millis(300),
            is_verbose: false,
        };
        let mut given = lexopt::Parser::from_env();
        while let Some(arg) = given.next()? {
            match arg {
                Arg::Long("nodes") => args.nodes = given.value()?.parse_with(nodes)?,
                Arg::Long("for") => args.watch = duration(&mut given)?,
                Arg::Long("election-timeout") => args.election_timeout = duration(&mut given)?,
                Arg::Short('v') | Arg::Long("verbose") => args.is_verbose = true,
                Arg::Short('h') | Arg::Long("help") => return Ok(None),
                _ => return Err(arg.unexpected()),
            }
        }
        Ok(Some(args))
    }
}

fn nodes(text: &str) -> Result<u8, &'static str> {
    let number = text.parse().ok().filter(|nodes| (1..=9).contains(nodes));
    number.ok_or("--nodes takes a number from 1 to 9")
}

fn duration(given: &mut lexopt::Parser) -> Result<Duration, Error> {
    given.value()?.parse_with(humantime::parse_duration)
}
