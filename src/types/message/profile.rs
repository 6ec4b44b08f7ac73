//! [`Profile`]: what the sender of a heartbeat or of its response says about itself, and how that travels.
//!
//! A codec that is derived with serde fails at a field or a kind that it does not know. So a heartbeat keeps its form in all releases,
//! and names the leader's protocol in the high bits of its round, which a follower only compares and echoes. A follower puts its own
//! profile only into the response to such a heartbeat. Each exchange thus shows the present protocol of both nodes, even after a rollback.

#[cfg(feature = "serde")]
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

#[cfg(feature = "serde")]
use super::{ClusterTag, MembershipVersion, Message, MessageKind, SharedMembership};

/// Public only for this crate's tests. It may change in any version.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Profile {
    /// From 2 to 15. Protocol 1 has no profile.
    pub protocol: u8,
    /// The sender is a `Replication` without a `Raft`, so it takes only whole messages, and sends no receipts.
    pub is_bare: bool,
    /// Only a response carries it.
    pub condition: Condition,
}

/// How a node is, as far as that matters for the choice of a leader. The default has no flaw.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Condition {
    pub has_stalled: bool,
    /// It has also stalled without a job, so its host is to blame.
    pub host_stalls: bool,
    /// Its state machine is behind its log, or is not ready for another reason.
    pub is_behind: bool,
    pub dead_jobs: u8,
    pub is_stopping: bool,
}

impl Condition {
    pub(crate) const FLAWLESS: Self = Self {
        has_stalled: false,
        host_stalls: false,
        is_behind: false,
        dead_jobs: 0,
        is_stopping: false,
    };
}

impl Profile {
    /// That of a node of this release.
    pub const CURRENT: Self = Self {
        protocol: 2,
        is_bare: false,
        condition: Condition::FLAWLESS,
    };
}

/// A round has 51 bits of microseconds, which last for 71 years. One bit for `is_bare` and four for the protocol follow.
#[cfg(feature = "serde")]
const ROUND_BITS: u32 = 51;

#[cfg(feature = "serde")]
impl Profile {
    #[inline]
    pub(crate) fn pack(profile: Option<Self>, round: u64) -> u64 {
        let bits = profile.map_or(0, |it| it.protocol << 1 | u8::from(it.is_bare));
        round | u64::from(bits) << ROUND_BITS
    }

    #[inline]
    pub(crate) fn unpack(round: u64) -> (Option<Self>, u64) {
        let Ok(bits @ 4..32) = u8::try_from(round >> ROUND_BITS) else {
            return (None, round);
        };
        let (protocol, is_bare) = (bits >> 1, bits & 1 == 1);
        (
            Some(Self {
                protocol,
                is_bare,
                ..Self::CURRENT
            }),
            round % (1 << ROUND_BITS),
        )
    }
}

/// In a response, the fields are a list of numbers, without the zeros at its end. A later release appends its own, which this one skips.
#[cfg(feature = "serde")]
impl Serialize for Profile {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let it = self.condition;
        let numbers = [
            self.protocol,
            self.is_bare.into(),
            it.has_stalled.into(),
            it.is_behind.into(),
            it.dead_jobs,
            it.is_stopping.into(),
            it.host_stalls.into(),
        ];
        let len = numbers
            .iter()
            .rposition(|it| *it != 0)
            .map_or(0, |at| at + 1);
        to.collect_seq(numbers.into_iter().take(len).map(u64::from))
    }
}

#[cfg(feature = "serde")]
impl<'de> Deserialize<'de> for Profile {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Numbers;

        impl<'de> de::Visitor<'de> for Numbers {
            type Value = Profile;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a list of numbers")
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, mut list: A) -> Result<Profile, A::Error> {
                let (mut numbers, mut count) = ([0; 7], 0);
                while let Some(number) = list.next_element::<u64>()? {
                    let number = u8::try_from(number).unwrap_or(u8::MAX);
                    numbers
                        .get_mut(count)
                        .into_iter()
                        .for_each(|it| *it = number);
                    count += 1;
                }
                let [protocol, _, _, _, dead_jobs, ..] = numbers;
                let [
                    _,
                    is_bare,
                    has_stalled,
                    is_behind,
                    _,
                    is_stopping,
                    host_stalls,
                ] = numbers.map(|it| it != 0);
                let condition = Condition {
                    has_stalled,
                    host_stalls,
                    is_behind,
                    dead_jobs,
                    is_stopping,
                };
                Ok(Profile {
                    protocol,
                    is_bare,
                    condition,
                })
            }
        }

        from.deserialize_seq(Numbers)
    }
}

#[cfg(feature = "serde")]
impl<I> Message<I> {
    /// The kind together with the profile. `None`: the kind travels as it is.
    #[inline]
    pub(crate) fn packed_kind(&self) -> Option<MessageKind<I>> {
        let profile = self.profile?;
        match self.kind {
            MessageKind::Heartbeat {
                round,
                succession,
                lease_ms,
            } => Some(MessageKind::Heartbeat {
                round: Profile::pack(Some(profile), round),
                succession,
                lease_ms,
            }),
            MessageKind::HeartbeatResponse {
                round,
                position,
                priority,
            } => Some(MessageKind::ProfileResponse {
                round,
                position,
                priority,
                profile,
            }),
            _ => None,
        }
    }
}

#[cfg(feature = "serde")]
impl<I> MessageKind<I> {
    /// Takes the profile out of a kind that has arrived.
    #[inline]
    pub(crate) fn unpack(&mut self) -> Option<Profile> {
        match *self {
            Self::Heartbeat { ref mut round, .. } => {
                let profile;
                (profile, *round) = Profile::unpack(*round);
                profile
            }
            // A follower of protocol 1 echoes the leader's profile.
            Self::HeartbeatResponse { ref mut round, .. } => {
                *round = Profile::unpack(*round).1;
                None
            }
            Self::ProfileResponse {
                round,
                position,
                priority,
                profile,
            } => {
                *self = Self::HeartbeatResponse {
                    round,
                    position,
                    priority,
                };
                Some(profile)
            }
            _ => None,
        }
    }
}

/// A [`Message`] as serde sees it.
#[cfg(feature = "serde")]
#[derive(Serialize, Deserialize)]
#[serde(rename = "Message")]
#[serde(bound(deserialize = "I: de::DeserializeOwned, K: Deserialize<'de>"))]
struct Packed<I, K> {
    cluster: ClusterTag,
    cluster_id: u32,
    disk: u32,
    term: u64,
    membership_version: MembershipVersion,
    #[serde(with = "crate::types::shared::optional")]
    #[serde(bound(serialize = "I: Serialize"))]
    membership: Option<SharedMembership<I>>,
    kind: K,
}

#[cfg(feature = "serde")]
impl<I> Serialize for Message<I>
where
    I: Serialize,
{
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let kind = self.packed_kind();
        let packed = Packed {
            cluster: self.cluster,
            cluster_id: self.cluster_id,
            disk: self.disk,
            term: self.term,
            membership_version: self.membership_version,
            membership: self.membership.clone(),
            kind: kind.as_ref().unwrap_or(&self.kind),
        };
        packed.serialize(to)
    }
}

#[cfg(feature = "serde")]
impl<'de, I> Deserialize<'de> for Message<I>
where
    I: de::DeserializeOwned,
{
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut packed = Packed::<I, MessageKind<I>>::deserialize(from)?;
        Ok(Self {
            cluster: packed.cluster,
            cluster_id: packed.cluster_id,
            disk: packed.disk,
            term: packed.term,
            membership_version: packed.membership_version,
            membership: packed.membership,
            profile: packed.kind.unpack(),
            kind: packed.kind,
        })
    }
}
