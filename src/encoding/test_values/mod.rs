//! Seeded values of a family of types that covers serde's attributes for containers, variants and fields.
//!
//! The module knows nothing about this crate, so it serves every test of a place that stores or sends a user's type. Many of the values
//! cannot survive an encoding, such as `Some(None)`. But `==` compares only what serde can see, so a check can detect each such change.
//!
//! Only tests compile it. It is in `src` because the unit tests of the packaged crate need it.

pub(crate) mod family;
pub(crate) mod source;

use serde::{Deserialize, Serialize};

use family::*;
use source::Source;

macro_rules! any {
    ($($name:ident($type:ty),)*) => {
        /// A value of any type of the family. One type for all of them keeps generic tests quick to compile.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        pub(crate) enum Any { $($name($type),)* }

        impl Any {
            /// The number of types.
            pub(crate) const TYPES: usize = [$(stringify!($name)),*].len();

            /// A value of the type at this position, with the name of its variant. A seed always yields the same value.
            pub(crate) fn one(seed: u64, position: usize) -> (&'static str, Self) {
                let all: [(_, fn(&mut Source) -> Self); _] = [$((stringify!($name), |source| Self::$name(source.any())),)*];
                let (name, generate) = all[position];
                (name, generate(&mut Source::new(seed, name)))
            }
        }
    };
}

any! {
    Scalars(Scalars),
    Collections(Collections),
    Defaults(Vec<Defaults>),
    Sparse(Vec<Sparse>),
    Renamed(Renamed),
    Skipped(Skipped),
    Custom(Custom),
    Nullable(Nullable),
    External(Vec<External>),
    Internal(Vec<Internal>),
    Adjacent(Vec<Adjacent>),
    Outcome(Outcome),
    Number(Number),
    Pet(Pet),
    Folders(Folders),
    Flat(Flat),
    Profiles(Profiles),
    Company(Company),
    Computed(Computed),
    Validated(Validated),
    Json(Json),
    Tree(Tree),
    Chain(Chain),
}
