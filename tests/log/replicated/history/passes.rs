//! A digest takes one pass over the state, and still knows which fields a rollback may drop.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures::future::try_join_all;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use streamraft::raft::LogLimits;
use streamraft::replicated::{ReplicatedHandle, StateMachine};

use super::{Lenient, order, refuse, stop};
use crate::ms;
use crate::node::Group;
use crate::replicated::{restart, short_log, start, three};

/// Far more records than a digest decodes to test their fields.
pub(super) const MANY: u64 = 300;

thread_local! {
    /// How often all orders were encoded, and decoded.
    static PASSES: Cell<[usize; 2]> = const { Cell::new([0; 2]) };
    /// Makes the state reject any other number of orders, except none, and counts how often that happens.
    static REQUIRED: Cell<Option<usize>> = const { Cell::new(None) };
    static REJECTED: Cell<usize> = const { Cell::new(0) };
    /// How often a [`Counted`] state was taken for a snapshot or a digest.
    pub(super) static CAPTURES: Cell<usize> = const { Cell::new(0) };
}

pub(super) async fn order_many<T: StateMachine<Command = u64>>(
    group: &mut Group,
    handle: &ReplicatedHandle<T>,
    count: u64,
) {
    let writes = try_join_all((0..count).map(|it| handle.write(100 + it)));
    group.until(writes).await.unwrap();
    group.run(ms(100)).await;
}

fn encode<S: Serializer, T: Serialize>(orders: &[T], to: S) -> Result<S::Ok, S::Error> {
    let [encoded, decoded] = PASSES.get();
    PASSES.set([encoded + orders.len() / MANY as usize, decoded]);
    orders.serialize(to)
}

fn decode<'a, D: Deserializer<'a>, T: Deserialize<'a>>(from: D) -> Result<Vec<T>, D::Error> {
    let (orders, [encoded, decoded]) = (Vec::deserialize(from)?, PASSES.get());
    PASSES.set([encoded, decoded + orders.len() / MANY as usize]);
    if !orders.is_empty() && REQUIRED.get().is_some_and(|it| it != orders.len()) {
        REJECTED.set(REJECTED.get() + 1);
        return Err(D::Error::custom("some orders are missing"));
    }
    Ok(orders)
}

fn sizes() -> Vec<u8> {
    (1..100).collect()
}

/// Defines a release. Each of its optional fields has one short value in all records, and only `sizes` holds its default.
macro_rules! release {
    ($name:ident: $($sizes:ident)?, $($reason:ident)?, $($flag:ident)?) => {
        mod $name {
            use super::*;

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Shop {
                #[serde(serialize_with = "encode", deserialize_with = "decode")]
                orders: Vec<Order>,
                by_amount: BTreeMap<u64, Entry>,
                #[serde(default)]
                count: u64,
            }

            #[derive(Serialize, Deserialize)]
            #[serde(tag = "state")]
            enum Order {
                Open { amount: u64, shop: u8, position: (u8, u8) },
                /// Only the last order is refunded.
                Refunded { $(#[serde(default)] $reason: u8,)? $(#[serde(default = "sizes")] $sizes: Vec<u8>)? },
            }

            #[derive(Serialize, Deserialize)]
            struct Entry {
                currency: String,
                #[serde(default)] stage: u8,
                // Only one entry, far from the start, has it.
                $(#[serde(default, skip_serializing_if = "std::ops::Not::not")] $flag: bool,)?
            }

            impl StateMachine for Shop {
                type Command = u64;
                type Answer = ();

                fn apply(&mut self, amount: u64, _: u32) {
                    self.orders.push(match amount == 99 + MANY {
                        true => Order::Refunded { $($reason: 3,)? $($sizes: sizes())? },
                        false => Order::Open { amount, shop: 1, position: (2, 3) },
                    });
                    self.by_amount.insert(amount, Entry { currency: "EUR".to_owned(), stage: 1, $($flag: amount == 350)? });
                    self.count += 1;
                }
            }
        }
    };
}

release!(new: sizes, reason, is_disputed);
release!(old: , reason, is_disputed);
release!(lossy: sizes, , is_disputed);
release!(lacks_skipped_field: sizes, reason,);

/// Three nodes whose snapshots have no orders. Returns a follower.
async fn shop() -> (Group, u64) {
    let (mut group, [_, id, _], [orders, ..]) = three::<new::Shop>(LogLimits::default()).await;
    order(&mut group, &orders).await;
    order_many(&mut group, &orders, MANY).await;
    (group, id)
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_release_stops_starts_and_is_compared_with_one_pass_each() {
    let (mut group, id) = shop().await;
    let store = stop(&mut group, id).await;
    assert_eq!(PASSES.take(), [1, 0]);
    let back = restart::<new::Shop>(&mut group, id, store);
    group.until(back.caught_up()).await.unwrap();
    assert_eq!(PASSES.take(), [1, 0]);
    group.run(ms(7_000)).await;
    assert_eq!(PASSES.take(), [3, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_rare_field_may_be_dropped_only_at_its_default_even_if_the_type_needs_all_records() {
    for required in [None, Some(20 + MANY as usize)] {
        let (mut group, id) = shop().await;
        REQUIRED.set(required);
        let store = stop(&mut group, id).await;
        let store = refuse::<lossy::Shop>(&mut group, id, store).await;
        let store = refuse::<lacks_skipped_field::Shop>(&mut group, id, store).await;
        let back = restart::<old::Shop>(&mut group, id, store);
        group.until(back.caught_up()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_type_that_needs_all_records_gets_a_shortened_copy_only_once() {
    let (mut group, [.., id], [orders, ..]) = three::<new::Shop>(LogLimits::default()).await;
    order_many(&mut group, &orders, MANY).await;
    REQUIRED.set(Some(MANY as usize));
    group.run(ms(7_000)).await;
    assert_eq!(REJECTED.take(), 3);
    order(&mut group, &orders).await;
    REQUIRED.set(Some(20 + MANY as usize));
    stop(&mut group, id).await;
    assert_eq!(REJECTED.take(), 0);
}

const BULK: u64 = 1_000;

/// Like [`Lenient`], but an amount of [`BULK`] or more adds that many orders.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Counted {
    amounts: Vec<u64>,
}

impl StateMachine for Counted {
    type Command = u64;
    type Answer = ();

    fn apply(&mut self, amount: u64, _: u32) {
        let count = if amount >= BULK { amount } else { 1 };
        self.amounts.extend((0..count).map(|_| amount));
    }

    fn cheap_copy(&self) -> Option<Self> {
        CAPTURES.set(CAPTURES.get() + 1);
        None
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_and_a_comparison_that_are_due_together_share_one_pass() {
    for amount in [7, BULK] {
        let mut group = Group::new(3, LogLimits::default());
        let [orders, _] = [1, 2].map(|id| start::<Lenient>(&mut group, id));
        let (late, applying) = group.nodes.get_mut(&3).unwrap().replicate::<Counted>();
        group.until(orders.write(amount)).await.unwrap();
        group.run(ms(7_000)).await;
        // Its first batch ends at the compared entry, and makes its first snapshot due.
        CAPTURES.set(0);
        tokio::spawn(applying);
        group.run(ms(1)).await;
        // A digest that differs is repeated at once.
        assert_eq!(CAPTURES.get(), 1 + usize::from(amount == BULK));
        assert!(group.nodes[&3].log().snapshot().is_some());
        group.run(ms(4_000)).await;
        // Only a digest that differs is repeated.
        let agrees = amount < BULK;
        assert_eq!((late.is_ready(), CAPTURES.get() == 1), (agrees, agrees));
    }
}

/// Counts the passes that encode it. Each `RELEASE` counts as another executable.
#[derive(Default, Serialize, Deserialize)]
struct Sum<const RELEASE: u8>(#[serde(serialize_with = "encode_sum")] u64);

fn encode_sum<S: Serializer>(sum: &u64, to: S) -> Result<S::Ok, S::Error> {
    PASSES.update(|[encoded, decoded]| [encoded + 1, decoded]);
    sum.serialize(to)
}

impl<const RELEASE: u8> StateMachine for Sum<RELEASE> {
    type Command = u64;
    type Answer = ();

    fn apply(&mut self, amount: u64, _: u32) {
        self.0 += amount;
    }
}

#[tokio::test(start_paused = true)]
async fn a_start_searches_its_snapshot_for_lost_fields_unless_the_same_executable_has_had_it() {
    async fn passes<T: StateMachine>(group: &mut Group, id: u64) -> usize {
        let store = stop(group, id).await;
        PASSES.take();
        let back = restart::<T>(group, id, store);
        group.until(back.caught_up()).await.unwrap();
        PASSES.take()[0]
    }
    let (mut group, [_, id, _], [sum, ..]) = three::<Sum<0>>(short_log()).await;
    order(&mut group, &sum).await;
    let same = passes::<Sum<0>>(&mut group, id).await;
    assert_eq!(passes::<Sum<1>>(&mut group, id).await, same + 1);
}
