//! Every distinct node state, message and step, stored once.
//!
//! The core is a pure function of a node's state and an input, and nodes have far fewer states than the cluster. So the
//! core computes each step once, and repeated steps are looked up. A state of the cluster is only a few references.
//! These tables are kept until the process ends.

use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::ops::Deref;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, RwLock};

use crate::post::Letter;

/// One node of a world: the shipping code with its clock and its disk.
pub(crate) trait Core: Clone + Debug + 'static {
    type Bounds;
    type Input<'a>: Copy + Debug;
    type Message: Clone + Debug + Eq + Hash;
    type Fault: Debug + PartialEq;
    /// The by-product of [`view`](Self::view).
    type Parsed;
    /// The values that rules read often. They are computed once per state.
    type Facts;

    /// How many further states are kept per view, to check that they behave like the first.
    const MOST_TWINS: usize = 1;
    /// How many pairs of a node state and a letter are examined to check spent letters.
    const MOST_PAIRS: usize = 20_000;

    fn id(&self) -> u8;

    /// A unique number for each input.
    fn code(input: Self::Input<'_>) -> u32;

    fn step(&self, bounds: &Self::Bounds, input: Self::Input<'_>) -> Step<Self>;

    /// The text that identifies this state. States with the same view must behave the same.
    fn view(&self, bounds: &Self::Bounds) -> (String, Self::Parsed);

    fn facts(&self, bounds: &Self::Bounds, parsed: Self::Parsed) -> Self::Facts;

    /// Whether this state differs from `node`, which has the same view.
    fn is_twin(&self, parsed: &Self::Parsed, node: &Node<Self>) -> bool;

    /// Checks the rules of a step that need the node's facts.
    fn check(_: &Node<Self>, _: &Step<Self>, _: Self::Input<'_>) -> Option<Self::Fault> {
        None
    }

    /// The events of a step that show in the node's facts.
    fn see(_before: &Node<Self>, _after: &Node<Self>, _: Self::Input<'_>) -> Sights {
        Sights::default()
    }
}

/// The known steps of one node state, by the code of their input.
type Steps<C> = HashMap<u32, Option<&'static Outcome<C>>, BuildHasherDefault<Spread>>;

/// The state of one node. Each view has one `Node`, so the number identifies it.
pub(crate) struct Node<C: Core> {
    number: u32,
    pub(crate) id: u8,
    pub(crate) body: C,
    facts: C::Facts,
    steps: RwLock<Steps<C>>,
    /// Different states with the same view.
    twins: Mutex<Vec<C>>,
}

impl<C: Core> Deref for Node<C> {
    type Target = C::Facts;

    fn deref(&self) -> &C::Facts {
        &self.facts
    }
}

impl<C: Core> PartialEq for Node<C> {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl<C: Core> Hash for Node<C> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u32(self.number);
    }
}

/// The result of a step, as the core gives it.
#[derive(Debug)]
pub(crate) struct Step<C: Core> {
    pub(crate) body: C,
    /// Each message with its group and its receiver.
    pub(crate) sent: Vec<(u8, u8, C::Message)>,
    /// Only with groups: the group and the receiver of each message without a membership.
    pub(crate) presumed: Vec<(u8, u8)>,
    pub(crate) fault: Option<C::Fault>,
    pub(crate) sights: Sights,
}

impl<C: Core> Step<C> {
    pub(crate) fn new(body: C, sent: Vec<(u8, u8, C::Message)>, fault: Option<C::Fault>) -> Self {
        Self {
            body,
            sent,
            presumed: Vec::new(),
            fault,
            sights: Sights::default(),
        }
    }
}

/// The result of a step, as the tables store it.
pub(crate) struct Outcome<C: Core> {
    pub(crate) next: &'static Node<C>,
    pub(crate) sent: Vec<&'static Letter<C::Message>>,
    pub(crate) presumed: Vec<(u8, u8)>,
    pub(crate) fault: Option<C::Fault>,
}

/// A set of events. A run proves nothing unless it has seen the events that it is for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sights(u32);

impl Sights {
    pub(crate) fn add(&mut self, sight: impl Into<u32>) {
        self.add_if(sight, true);
    }

    pub(crate) fn add_if(&mut self, sight: impl Into<u32>, is_seen: bool) {
        self.0 |= u32::from(is_seen) << sight.into();
    }
}

type Letters<M> = HashMap<(u8, u8, u8, M), &'static Letter<M>>;

/// All states, messages and steps that one run has met.
pub(crate) struct Tables<C: Core> {
    nodes: Mutex<HashMap<(u8, String), &'static Node<C>>>,
    /// By group, sender, receiver and content.
    letters: Mutex<Letters<C::Message>>,
    /// Steps that the core took.
    calls: AtomicU64,
    /// Steps that a twin repeated, with the same result.
    compared: AtomicU64,
    sights: AtomicU32,
}

impl<C: Core> Tables<C> {
    pub(crate) fn new() -> Self {
        Self {
            nodes: Mutex::default(),
            letters: Mutex::default(),
            calls: 0.into(),
            compared: 0.into(),
            sights: 0.into(),
        }
    }

    /// The result of this input at this node. `None` if it changes nothing and sends nothing.
    pub(crate) fn step(
        &self,
        bounds: &C::Bounds,
        node: &Node<C>,
        input: C::Input<'_>,
    ) -> Option<&'static Outcome<C>> {
        let code = C::code(input);
        if let Some(outcome) = node.steps.read().unwrap().get(&code) {
            return *outcome;
        }
        let outcome = self.take(bounds, node, input);
        *node.steps.write().unwrap().entry(code).or_insert(outcome)
    }

    fn take(
        &self,
        bounds: &C::Bounds,
        node: &Node<C>,
        input: C::Input<'_>,
    ) -> Option<&'static Outcome<C>> {
        let step = node.body.step(bounds, input);
        self.calls.fetch_add(1, Ordering::Relaxed);
        let view = step.body.view(bounds);
        let twins = node.twins.lock().unwrap().clone();
        for twin in twins {
            let other = twin.step(bounds, input);
            let same = other.body.view(bounds).0 == view.0
                && other.sent == step.sent
                && other.fault == step.fault;
            assert!(
                same,
                "one view, but two ways on by {input:?}:\n{step:?}\n{other:?}"
            );
            self.compared.fetch_add(1, Ordering::Relaxed);
        }
        let checked = C::check(node, &step, input);
        let (next, fault) = (self.intern(bounds, step.body, view), step.fault.or(checked));
        self.saw(step.sights);
        self.saw(C::see(node, next, input));
        if next == node && step.sent.is_empty() && fault.is_none() {
            return None;
        }
        let letter = |(key, to, message)| self.letter(key, node.id, to, message);
        Some(Box::leak(Box::new(Outcome {
            next,
            sent: step.sent.into_iter().map(letter).collect(),
            presumed: step.presumed,
            fault,
        })))
    }

    pub(crate) fn node(&self, bounds: &C::Bounds, body: C) -> &'static Node<C> {
        let view = body.view(bounds);
        self.intern(bounds, body, view)
    }

    fn intern(
        &self,
        bounds: &C::Bounds,
        body: C,
        (view, parsed): (String, C::Parsed),
    ) -> &'static Node<C> {
        let key = (body.id(), view);
        let mut nodes = self.nodes.lock().unwrap();
        if let Some(node) = nodes.get(&key).copied() {
            drop(nodes);
            let mut twins = node.twins.lock().unwrap();
            if twins.len() < C::MOST_TWINS && body.is_twin(&parsed, node) {
                twins.push(body);
            }
            return node;
        }
        let node = Box::leak(Box::new(Node {
            number: u32::try_from(nodes.len()).expect("fewer states of nodes"),
            id: body.id(),
            facts: body.facts(bounds, parsed),
            body,
            steps: RwLock::default(),
            twins: Mutex::default(),
        }));
        nodes.insert(key, node);
        node
    }

    fn letter(
        &self,
        key: u8,
        from: u8,
        to: u8,
        message: C::Message,
    ) -> &'static Letter<C::Message> {
        let mut letters = self.letters.lock().unwrap();
        let number = u32::try_from(letters.len()).expect("fewer messages");
        let entry = letters.entry((key, from, to, message));
        entry.or_insert_with_key(|(.., message)| {
            Box::leak(Box::new(Letter {
                number,
                key,
                from,
                to,
                message: message.clone(),
            }))
        })
    }

    /// Records the events that were seen.
    pub(crate) fn saw(&self, sights: Sights) {
        if sights.0 & !self.sights.load(Ordering::Relaxed) != 0 {
            self.sights.fetch_or(sights.0, Ordering::Relaxed);
        }
    }

    /// Checks that the promised events were seen, and that a spent letter does no more than any noise. Returns the run's counts.
    ///
    /// For a letter that is spent at its receiver, `spent` returns the input that delivers it, and the noise if the node can hear any.
    pub(crate) fn audit<'a>(
        &self,
        bounds: &C::Bounds,
        promised: &[impl Copy + Debug + Into<u32>],
        spent: impl Fn(
            &Node<C>,
            &'static Letter<C::Message>,
        ) -> Option<(C::Input<'a>, Option<C::Input<'a>>)>,
    ) -> String
    where
        Node<C>: Debug,
    {
        let seen = self.sights.load(Ordering::Relaxed);
        for &sight in promised {
            assert!(seen & (1 << sight.into()) != 0, "never seen: {sight:?}");
        }
        let nodes: Vec<_> = self.nodes.lock().unwrap().values().copied().collect();
        let letters: Vec<_> = self.letters.lock().unwrap().values().copied().collect();
        let counts = format!(
            "node_states={} messages={} core_steps={:?} compared={:?}",
            nodes.len(),
            letters.len(),
            self.calls,
            self.compared
        );
        // Checks all pairs, or a sample spread over all of them if they would take too long.
        let (pairs, mut met) = (nodes.len() * letters.len(), 0);
        for pair in (0..pairs).step_by(pairs / C::MOST_PAIRS + 1) {
            let (letter, node) = (letters[pair / nodes.len()], nodes[pair % nodes.len()]);
            if letter.to == node.id
                && let Some((input, noise)) = spent(node, letter)
            {
                let effect = |input| self.step(bounds, node, input).map(|it| (it.next, &it.sent));
                let (found, allowed) = (effect(input), noise.and_then(effect));
                assert_eq!(found, allowed, "{letter:?} is not spent for {node:?}");
                met += 1;
            }
        }
        format!("{counts} spent={met}")
    }
}

/// A hasher that spreads consecutive numbers over a table.
#[derive(Default)]
struct Spread(u64);

impl Hasher for Spread {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are u32");
    }

    fn write_u32(&mut self, number: u32) {
        let mixed = u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ (mixed >> 32);
    }
}
