use super::*;

#[test]
fn only_a_partition_that_stands_still_before_its_end_is_named() {
    let begin = Instant::now();
    // Partition 0 is quiet, 1 is slow, and 2 is damaged for a while.
    let mut stalls = StallTracker::new([(0, 5), (1, 0), (2, 0)].into());
    let ends = [(0, 5), (1, 9), (2, 9)].into();
    for (seconds, slow, damaged, expected) in
        [(0, 1, 0, vec![]), (30, 2, 0, vec![2]), (40, 3, 1, vec![])]
    {
        let now = begin + Duration::from_secs(seconds);
        stalls.compare(&[(1, slow), (2, damaged)].into(), &ends, now);
        assert_eq!(stalls.since(Duration::from_secs(30), now), expected);
    }
}
