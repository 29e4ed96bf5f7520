//! Pairs two sequences that have equal items, so that the pairs keep their order.

/// Returns the pairs of positions with the highest total weight, among those that are in order in both sequences. `weight` is 0
/// for items that do not fit. Time and memory grow with the product of the lengths.
///
/// If several items on the right fit equally well, the later one is taken. The left sequence is read from Kafka, whose compaction
/// removes the first records of a key.
pub(super) fn align(
    left: usize,
    right: usize,
    weight: impl Fn(usize, usize) -> u32,
) -> Vec<(usize, usize)> {
    // The highest total of the items from these positions on.
    let mut best = vec![vec![0; right + 1]; left + 1];
    for l in (0..left).rev() {
        for r in (0..right).rev() {
            best[l][r] = (best[l + 1][r + 1] + weight(l, r))
                .max(best[l + 1][r])
                .max(best[l][r + 1]);
        }
    }
    let (mut pairs, mut l, mut r) = (Vec::new(), 0, 0);
    while best[l][r] > 0 {
        if best[l][r] == best[l][r + 1] {
            r += 1;
        } else if weight(l, r) > 0 && best[l][r] == best[l + 1][r + 1] + weight(l, r) {
            pairs.push((l, r));
            l += 1;
            r += 1;
        } else {
            l += 1;
        }
    }
    pairs
}

#[cfg(test)]
mod tests {
    #[test]
    fn equal_items_are_paired_by_their_neighbours() {
        // On the left, a capital letter weighs twice as much. The result has the position on the right of each item.
        for (left, right, expected) in [
            ("abxaya", "aabxaya", "123456"),
            ("a", "axa", "2"),
            ("axa", "axaxa", "234"),
            ("abxaya", "xaya", "--0123"),
            ("aA", "a", "-0"),
            ("ab", "ba", "1-"),
            ("a", "", "-"),
        ] {
            let (left, right) = (left.as_bytes(), right.as_bytes());
            let weight = |l: usize, r: usize| {
                u32::from(left[l].eq_ignore_ascii_case(&right[r]))
                    << u8::from(left[l].is_ascii_uppercase())
            };
            let mut found = vec!["-".to_owned(); left.len()];
            for (l, r) in super::align(left.len(), right.len(), weight) {
                found[l] = r.to_string();
            }
            assert_eq!(found.concat(), expected);
        }
    }
}
