//! A Bloom filter that grows.

use super::hash_index::Hash;

/// Number of 64-bit words in the first layer. Each further layer is `GROWTH` times as large as the one before.
const FIRST_WORDS: usize = 1 << 10;
const GROWTH: usize = 4;
/// Bits per key in a full layer. With this number, a full layer reports about one in fifty absent keys as present.
const BITS: usize = 10;

/// A Bloom filter: a set of keys with false positives, but no false negatives. The bits of a key are in one word (F.
/// Putze, P. Sanders, J. Singler, "Cache-, hash- and space-efficient Bloom filters", 2007), and the filter grows in
/// layers (P. S. Almeida et al., "Scalable Bloom filters", 2007).
#[derive(Debug, Default)]
pub(crate) struct KeyFilter {
    layers: Vec<Layer>,
}

#[derive(Debug)]
struct Layer {
    words: Vec<u64>,
    /// Number of keys that still fit.
    room: usize,
}

impl Layer {
    fn new(words: usize) -> Self {
        Self {
            words: vec![0; words],
            room: words * 64 / BITS,
        }
    }

    fn may_have(&self, hash: Hash) -> bool {
        let (word, bits) = bits_of(hash, self.words.len());
        self.words[word] & bits == bits
    }

    fn add(&mut self, hash: Hash) {
        let (word, bits) = bits_of(hash, self.words.len());
        self.words[word] |= bits;
        self.room -= 1;
    }
}

/// The index of a key's word, and the key's four bits in it.
fn bits_of(hash: Hash, words: usize) -> (usize, u64) {
    let spread = hash.spread();
    let word = ((spread >> 32) * words as u64) >> 32;
    let bits = [0, 6, 12, 18].map(|shift| 1 << (spread >> shift & 63));
    let word = usize::try_from(word).unwrap_or_default();
    (word, bits.into_iter().fold(0, |all, bit: u64| all | bit))
}

impl KeyFilter {
    /// Whether the key may have been added. Always `true` for a key that was added.
    pub(crate) fn may_have(&self, hash: Hash) -> bool {
        self.layers.iter().any(|layer| layer.may_have(hash))
    }

    pub(crate) fn add(&mut self, hash: Hash) {
        if self.may_have(hash) {
            return;
        }
        if self.layers.last().is_none_or(|layer| layer.room == 0) {
            let words = self.layers.last().map(|layer| layer.words.len() * GROWTH);
            self.layers.push(Layer::new(words.unwrap_or(FIRST_WORDS)));
        }
        if let Some(layer) = self.layers.last_mut() {
            layer.add(hash);
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let words = self.layers.iter().map(|layer| layer.words.len());
        words.sum::<usize>() * size_of::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::hash_index::hash;

    fn key(number: u32) -> Hash {
        hash(&number.to_be_bytes())
    }

    #[test]
    fn finds_all_its_keys_and_few_others() {
        let mut filter = KeyFilter::default();
        assert!(!filter.may_have(key(0)));
        for all in [1, 100, 10_000, 100_000, 300_000] {
            (0..all).for_each(|number| filter.add(key(number)));
            assert!((0..all).all(|number| filter.may_have(key(number))));
            let others = (all..all + 10_000).filter(|number| filter.may_have(key(*number)));
            let others = others.count();
            assert!(others < 1_000, "{others} of 10,000, with {all} keys");
        }
        // The filter takes about two bytes per key, and the last layer may be almost empty.
        assert!(filter.bytes() < 300_000 * 8, "{}", filter.bytes());
    }
}
