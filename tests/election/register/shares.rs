//! Work in numbered shares, divided among replicas that share a register: who owns which share when replicas join, stop and
//! die. Time is virtual. Messages and the register take a millisecond.

use std::collections::BTreeSet;

use streamraft::register_election::{Election, Input, Message};

use crate::cluster::ms;
use crate::register::world::{Event, World};

#[test]
fn shares_are_divided_evenly_and_a_newcomer_gets_its_part() {
    let mut world = World::new(3, 20);
    assert!(world.is_even(20), "{:?}", world.loads());
    world.start(20);
    world.run(30_000);
    assert!(world.is_even(20), "{:?}", world.loads());
    assert_eq!(world.moves, 5, "nothing moves without need");
    assert!(world.longest_gap <= ms(5), "{:?}", world.longest_gap);
}

/// Cases 17 and 18.
#[test]
fn a_replica_that_dies_loses_its_shares_after_two_seconds_and_no_other_share_moves() {
    for leads in [false, true] {
        // Not all replicas may succeed the leader. The others must find the new leader, too.
        let mut world = World::new(8, 40);
        let victim = world.victim(leads);
        world.kill(victim);
        world.run(3_000);
        assert!(world.is_even(40), "{:?}", world.loads());
        assert_eq!(world.moves, 5);
        let gap = world.longest_gap;
        assert!(gap > ms(1_700) && gap < ms(2_600), "{gap:?}");
    }
}

/// Cases 17 and 23. Each retry of the leader's job takes a new token.
#[test]
fn new_tokens_of_the_leader_do_not_delay_the_shares_of_a_dead_replica() {
    let mut world = World::new(3, 6);
    world.kill(world.another());
    for _ in 0..3 {
        world.run(730);
        world.tell(world.leader(), Input::LeaseSeenToEnd);
    }
    assert!(world.is_even(6), "{:?}", world.loads());
    assert_eq!(world.starts.len(), 2);
}

/// Case 16.
#[test]
fn a_replica_that_stops_hands_its_shares_over_within_milliseconds() {
    for leads in [false, true] {
        let mut world = World::new(4, 400);
        let victim = world.victim(leads);
        world.tell(victim, Input::Stop);
        world.run(1_000);
        assert!(!world.replicas.contains_key(&victim), "it has ended");
        assert!(world.is_even(400), "{:?}", world.loads());
        assert_eq!(world.moves, 100);
        assert!(world.longest_gap <= ms(10), "{:?}", world.longest_gap);
    }
}

#[test]
fn shares_of_a_process_that_has_certainly_exited_move_at_once() {
    let mut world = World::new(4, 20);
    let victim = world.another();
    world.kill(victim);
    world.tell(world.leader(), Input::Message(victim, Message::Ended));
    world.run(50);
    assert!(world.is_even(20), "{:?}", world.loads());
}

/// A stopping replica waits until the leader knows that its shares are free. A stopping leader waits until the new owners have reported.
#[test]
fn lost_messages_delay_a_clean_stop_by_little() {
    for leads in [false, true] {
        let mut world = World::new(4, 20);
        let victim = world.victim(leads);
        let is_lost = |it: &_| matches!(it, Message::Order(_) | Message::Report(_));
        world.lost = (world.now + ms(400), is_lost);
        world.tell(victim, Input::Stop);
        world.run(3_000);
        assert_eq!(world.moves, 5);
        assert!(world.longest_gap < ms(600), "{:?}", world.longest_gap);
    }
}

/// Case 24. An ack to the dead leader would leave the next one without an owner to learn of.
#[test]
fn a_follower_that_stops_during_a_failover_hands_its_shares_to_the_next_leader() {
    let mut world = World::new(3, 6);
    let follower = world.another();
    world.kill(world.leader());
    world.run(350);
    world.stop(follower);
    world.run(1_000);
    assert_eq!(world.loads().into_values().collect::<Vec<_>>(), [4]);
}

/// Case 24. Without a successor, the job and the shares are told to finish in the same step.
#[test]
fn shares_that_meet_the_drain_timeout_together_with_the_job_move_at_once() {
    let mut world = World::new(1, 4);
    (world.is_endless, world.is_job_endless) = (true, true);
    world.stop(1);
    world.run(100);
    let newcomer = world.start(4);
    world.run(3_200);
    assert_eq!(world.loads()[&newcomer], 4);
}

/// Case 24. The retries of two failed jobs began together, so the driver ends the leader's lease just as the share's time is up.
#[test]
fn a_share_that_times_out_just_as_the_driver_ends_the_lease_moves_at_once() {
    let mut world = World::new(2, 2);
    let (leader, other) = (world.leader(), world.another());
    (world.is_endless, world.is_job_endless) = (true, true);
    world.stop(leader);
    world.run(2_999);
    world.now += ms(1);
    world.tell(leader, Input::LeaseSeenToEnd);
    world.run(300);
    assert_eq!(world.loads()[&other], 2);
}

/// Case 24. Its job has stopped at once, so each moment that it waits for the share is a pause.
#[test]
fn an_unfit_leader_does_not_wait_for_a_slow_share() {
    let mut world = World::new(2, 4);
    let (leader, other) = (world.leader(), world.another());
    world.is_endless = true;
    world.tell(leader, Input::SetFit(false));
    world.run(250);
    assert_eq!(world.leader(), other);
    world.run(3_000);
    assert_eq!(world.loads()[&other], 4);
    assert!(world.longest_gap <= ms(10), "{:?}", world.longest_gap);
}

/// Cases 18 and 24. The new leader must wait for the shares of the dead one, or its successor would begin that wait again.
#[test]
fn a_leader_that_stops_right_after_a_failover_keeps_its_job_running_until_it_can_hand_over() {
    let mut world = World::new(3, 6);
    world.kill(world.leader());
    world.run(600);
    let leader = world.leader();
    world.is_job_endless = true;
    world.stop(leader);
    world.run(1_700);
    assert!(!world.replicas[&leader].is_draining());
    world.is_job_endless = false;
    world.run(500);
    assert_eq!(world.loads().into_values().collect::<Vec<_>>(), [6]);
}

#[test]
fn a_share_that_moves_just_after_a_crash_does_not_go_to_the_crashed_replica() {
    let mut world = World::new(3, 6);
    let leader = world.leader();
    world.kill(world.another());
    world.run(600);
    world.stop(world.another());
    world.run(100);
    assert_eq!(world.loads()[&leader], 4);
}

/// Replicas ask for the new leader at every heartbeat, so one question that arrives is enough.
#[test]
fn lost_questions_for_the_new_leader_cost_no_shares() {
    let mut world = World::new(8, 40);
    world.kill(world.leader());
    world.lost = (world.now + ms(1_350), |it| matches!(it, Message::Hello));
    world.run(5_000);
    assert_eq!(world.moves, 5);
}

#[test]
fn a_replica_that_is_fit_again_takes_only_what_others_have_too_much() {
    let mut world = World::new(2, 3);
    let (most, _) = world.loads().into_iter().max_by_key(|it| it.1).unwrap();
    world.tell(most, Input::SetFit(false));
    world.run(5_000);
    assert_eq!(world.moves, 2);
    world.tell(most, Input::SetFit(true));
    world.run(5_000);
    assert_eq!(world.moves, 3);
}

#[test]
fn a_newcomer_gets_all_shares_at_once_if_nobody_else_can_do_the_work() {
    let mut world = World::new(1, 4);
    world.tell(1, Input::SetFit(false));
    world.run(1_000);
    let newcomer = world.start(4);
    world.run(500);
    assert_eq!(world.loads()[&newcomer], 4);
}

/// For the metrics. The time counts from the last report of the old owner, which is at most a heartbeat too long.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn leaders_count_each_move_once_and_the_time_without_an_owner() {
    let mut world = World::new(4, 20);
    assert_eq!(world.counted, (0, ms(0)), "the first owners");
    for step in 0..6 {
        let victim = world.victim(step % 2 == 0);
        world.forget();
        match step / 2 {
            0 => world.tell(victim, Input::Stop),
            1 => world.kill(victim),
            _ => world.tell(victim, Input::Resign),
        }
        world.run(3_000);
        world.start(20);
        world.run(30_000);
        let (moves, gap) = world.counted;
        assert_eq!(moves, world.moves, "step {step}");
        assert!(world.most_free <= 5, "step {step}: {}", world.most_free);
        let error = gap.checked_sub(world.longest_gap);
        assert!(
            error.is_some_and(|it| it <= ms(110)),
            "step {step}: {gap:?}"
        );
    }
}

/// For the metrics.
#[test]
fn only_the_leader_counts_the_shares_without_an_owner() {
    let mut world = World::new(2, 4);
    let ids = [world.leader(), world.another()];
    let free = |world: &World| ids.map(|id| world.replicas[&id].free_shares());
    assert_eq!(free(&world), [Some(0), None]);
    // The follower goes first, so that the leader does not hand over to it.
    for id in ids.into_iter().rev() {
        world.tell(id, Input::SetFit(false));
        world.run(500);
    }
    assert_eq!(free(&world), [Some(4), None]);
}

#[test]
fn work_that_does_not_end_loses_its_share_after_the_drain_timeout() {
    let mut world = World::new(2, 4);
    world.is_endless = true;
    let unfit = world.another();
    world.tell(unfit, Input::SetFit(false));
    let has_begun = (0..32).any(|_| {
        world.run(10);
        world.replicas[&unfit].shares().all(|it| it.3)
    });
    assert!(has_begun);
    world.run(2_900);
    assert_eq!(world.loads()[&unfit], 2);
    world.run(200);
    assert_eq!((world.loads()[&unfit], world.moves), (0, 2));
}

#[test]
fn each_share_has_its_own_drain_timeout() {
    let mut world = World::new(1, 2);
    world.is_endless = true;
    let before = world.owners.clone();
    let has_restarted = |world: &World| [0, 1].map(|it| world.owners[&it] != before[&it]);
    for share in [0, 1] {
        world.tell(1, Input::FinishShares(vec![share]));
        world.run(1_000);
    }
    world.run(1_900);
    assert_eq!(has_restarted(&world), [true, false]);
    world.run(300);
    assert_eq!(has_restarted(&world), [true, true]);
}

#[test]
fn shares_come_back_with_the_register_and_nobody_blames_the_leader_meanwhile() {
    let mut world = World::new(3, 20);
    world.is_away = true;
    for _ in 0..60 {
        world.run(1_000);
        for replica in world.replicas.values() {
            assert_eq!(replica.explain_no_shares(), None);
        }
    }
    assert_eq!(world.loads().values().sum::<usize>(), 0);
    world.is_away = false;
    world.run(10_000);
    assert!(world.is_even(20), "{:?}", world.loads());
}

#[test]
fn replicas_that_stop_wait_for_their_work_and_not_for_a_register_that_is_away() {
    let mut world = World::new(3, 20);
    world.is_away = true;
    let all: Vec<u8> = world.replicas.keys().copied().collect();
    all.iter().for_each(|id| world.tell(*id, Input::Stop));
    world.run(0);
    assert_eq!(
        world.loads().values().sum::<usize>(),
        0,
        "it is told to finish"
    );
    world.run(5_000);
    assert_eq!(world.replicas.len(), 0);
}

/// Otherwise one job that fails everywhere would stop all other work.
#[test]
fn a_leader_whose_own_job_fails_keeps_its_shares() {
    let mut world = World::new(3, 20);
    for _ in 0..3 {
        let leader = world.leader();
        world.tell(leader, Input::SetJobFit(false));
        world.run(5_000);
        assert!(world.is_even(20), "{:?}", world.loads());
    }
    assert_eq!(world.moves, 0);
}

#[test]
fn work_that_keeps_failing_moves_to_another_replica_and_stays_there() {
    for failing in 0..4 {
        let mut world = World::new(2, 4);
        let (owner, token) = world.owners[&failing];
        world.tell(owner, Input::SetUnfitShares(vec![failing]));
        world.tell(owner, Input::SharesDone(vec![(failing, token)]));
        world.run(500);
        assert_ne!(world.owners[&failing].0, owner);
        world.run(10_000);
        assert_eq!(world.moves, 1, "no healthy share moves in exchange");

        // The share fails on all replicas, but one of them must still try it.
        for id in [1, 2] {
            world.tell(id, Input::SetUnfitShares(vec![failing]));
        }
        let (owner, token) = world.owners[&failing];
        world.tell(owner, Input::SharesDone(vec![(failing, token)]));
        world.run(10_000);
        assert_eq!((world.loads()[&owner], world.moves), (3, 1));

        for id in [1, 2] {
            world.tell(id, Input::SetUnfitShares(Vec::new()));
        }
        world.run(500);
        assert!(world.is_even(4), "{:?}", world.loads());
    }
}

/// Case 19. A key can have another number in the new division. So no work of the new one begins before all work of the old one has ended.
#[test]
fn an_update_that_changes_the_number_of_shares_never_mixes_the_two() {
    let mut world = World::new(3, 20);
    // The old work goes on for longer than a new leader waits for unknown owners.
    world.is_endless = true;
    let old: Vec<u8> = world.replicas.keys().copied().collect();
    for id in old {
        world.start(30);
        for _ in 0..800 {
            world.run(10);
            let owns = |it: &&Election<u8>| it.shares().next().is_some();
            let counts = world.replicas.iter().filter(|(_, it)| owns(it));
            let divisions: BTreeSet<bool> = counts.map(|(id, _)| *id <= 3).collect();
            assert!(divisions.len() <= 1, "{:?}", world.loads());
        }
        world.tell(id, Input::Stop);
    }
    world.run(30_000);
    assert!(world.is_even(30), "{:?}", world.loads());

    let odd = world.start(20);
    world.run(3_000);
    let reason = world.replicas[&odd].explain_no_shares();
    let reason = reason.expect("a reason");
    assert!(
        reason.contains("into 30 shares, and this replica into 20"),
        "{reason}"
    );
}

#[test]
fn a_replica_that_keeps_crashing_moves_few_shares() {
    let mut world = World::new(3, 20);
    for _ in 0..20 {
        let id = world.start(20);
        world.run(5_000);
        world.kill(id);
    }
    assert!(world.moves <= 10, "{}", world.moves);
}

/// The most shares that a service can have. While nothing moves, no order lists them.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn many_shares_cost_little_while_nothing_moves() {
    let mut world = World::new(20, 10_000);
    assert!(world.is_even(10_000), "{:?}", world.loads());
    let is_news = |message: &Message<u8>| format!("{message:?}").contains("shares: Some");
    world.run(1_000);
    let orders = world.events.values().filter(|event| {
        matches!(event, Event::Input(_, Input::Message(_, message @ Message::Order(_))) if is_news(message))
    });
    assert_eq!(orders.count(), 0);
}
