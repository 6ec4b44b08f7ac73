use std::sync::mpsc::sync_channel;
use std::task::Waker;

use futures::executor::block_on;

use super::*;
use crate::encoding::document;
use crate::replicated::StateMachine;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Count<const IS_DECLARED: bool>(u64);

impl<const IS_DECLARED: bool> StateMachine for Count<IS_DECLARED> {
    type Command = ();
    type Answer = u64;
    const NO_SIDE_EFFECTS: bool = IS_DECLARED;

    fn apply(&mut self, (): (), _: u32) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[test]
fn a_type_that_may_have_side_effects_gets_no_twin() {
    assert!(Twin::start(StateType::of::<Count<false>>()).is_none());
}

#[test]
fn the_time_of_small_commands_fills_a_chunk_and_the_lag() {
    let twin = Twin::start(StateType::of::<Count<true>>()).unwrap();
    let (release, released) = sync_channel::<()>(1);
    twin.visit(move |_| released.recv().map_err(|_| "the test has ended"));
    let (mut serving, cx) = (Count::<true>(0), Context::from_waker(Waker::noop()));
    let command = Bytes::from(document::encode(&()).unwrap());
    for (time, limit, is_within) in [
        (CHUNK / 2, BUSY, true),
        (CHUNK / 2, BUSY, false),
        (MAX_LAG / 2, MAX_LAG, true),
        (MAX_LAG / 2, MAX_LAG, false),
    ] {
        let (_, answer) = serving.apply_encoded(&command, 1).unwrap();
        twin.push(command.clone(), 1, answer, time);
        assert_eq!(twin.poll_lag(&cx, limit).is_ready(), is_within);
    }
    release.send(()).unwrap();
    let mut traded: Box<dyn State> = Box::new(Count::<true>(0));
    block_on(twin.trade(&mut traded));
    assert_eq!(traded.downcast::<Count<true>>().map(|it| it.0), Some(4));
    assert!(!twin.is_busy() && !twin.has_failed());
}
