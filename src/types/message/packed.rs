//! How a [`Profile`] travels.
//!
//! A codec that is derived with serde fails at a field or a kind that it does not know. So a heartbeat keeps its form in all releases,
//! and names the leader's protocol in the high bits of its round, which a follower only compares and echoes. A follower puts its own
//! profile only into the response to such a heartbeat. Each exchange thus shows the present protocol of both nodes, even after a rollback.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{
    ClusterTag, Condition, MembershipVersion, Message, MessageKind, Profile, SharedMembership,
};

/// A round has 51 bits of microseconds, which last for 71 years. One bit for `is_bare` and four for the protocol follow.
const ROUND_BITS: u32 = 51;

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
        let mut profile = Self::CURRENT;
        (profile.protocol, profile.is_bare) = (bits >> 1, bits & 1 == 1);
        (Some(profile), round % (1 << ROUND_BITS))
    }
}

/// In a response, the fields are a list of numbers, without the zeros at its end. A later release appends its own, which this one skips.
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

impl<'de> Deserialize<'de> for Profile {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Numbers;

        impl<'de> de::Visitor<'de> for Numbers {
            type Value = Profile;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a list of numbers")
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, mut list: A) -> Result<Profile, A::Error> {
                let mut numbers = std::iter::from_fn(|| list.next_element().transpose()).fuse();
                let mut next = || {
                    let number: Option<u64> = numbers.next().transpose()?;
                    Ok(number.map_or(0, |it| u8::try_from(it).unwrap_or(u8::MAX)))
                };
                let profile = Profile {
                    protocol: next()?,
                    is_bare: next()? != 0,
                    condition: Condition {
                        has_stalled: next()? != 0,
                        is_behind: next()? != 0,
                        dead_jobs: next()?,
                        is_stopping: next()? != 0,
                        host_stalls: next()? != 0,
                    },
                };
                numbers.try_fold(profile, |profile, later| later.map(|_| profile))
            }
        }

        from.deserialize_seq(Numbers)
    }
}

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
