//! Which of the candidates become standbys.

/// Returns the positions of up to `count` candidates, in ascending order. Each candidate is given by its machine, and the preferred ones
/// come first. An unknown machine counts as one of its own.
///
/// If the leader and all standbys share a machine that fails, nobody leads for a whole lifetime. So candidates on machines that are not
/// represented yet go first, and those on the leader's machine last.
pub(super) fn spread(leader: Option<u64>, machines: &[Option<u64>], count: usize) -> Vec<usize> {
    let mut chosen: Vec<(usize, Option<u64>)> = Vec::new();
    while chosen.len() < count {
        let free = machines.iter().copied().enumerate();
        let free = free.filter(|(at, _)| chosen.iter().all(|it| it.0 != *at));
        let crowding = |(_, machine): &(usize, Option<u64>)| {
            let is_taken = chosen.iter().any(|it| it.1 == *machine);
            machine.map_or((false, false), |_| (*machine == leader, is_taken))
        };
        match free.min_by_key(crowding) {
            Some(best) => chosen.push(best),
            None => break,
        }
    }
    chosen.sort_unstable();
    chosen.into_iter().map(|(at, _)| at).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn standbys_avoid_the_machine_of_the_leader_and_then_of_each_other() {
        // The leader is on machine 1, and 0 is unknown.
        for (machines, chosen) in [
            (&[][..], &[][..]),
            (&[1, 1, 1, 1], &[0, 1, 2]),
            (&[1, 1, 1, 2], &[0, 1, 3]),
            (&[1, 2, 2, 2, 3], &[1, 2, 4]),
            (&[2, 2, 3, 4, 5], &[0, 2, 3]),
            (&[1, 0, 0, 0], &[1, 2, 3]),
        ] {
            let machines: Vec<_> = machines
                .iter()
                .map(|it| Some(*it).filter(|it| *it > 0))
                .collect();
            assert_eq!(super::spread(Some(1), &machines, 3), chosen, "{machines:?}");
        }
    }
}
