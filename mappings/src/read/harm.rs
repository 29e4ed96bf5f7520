//! Tells a busy client that harms a site from one that only uses it a lot, such as a sync client or a mirror. This code is pure.

use xxhash_rust::xxh3::xxh3_64;

/// A client does harm if less than one in this many of its pages is useful, or if one in this many makes the server fail.
const ONE_IN: u32 = 5;
/// A page is a repeat if it is among this many that were last served. Password guessing often alternates between a form and its target.
const RECENT_PATHS: usize = 4;

/// What has come of a busy client's pages in one minute.
#[derive(Debug, Default)]
pub(super) struct ClientConduct {
    pages: u32,
    /// Those that were served, and did not repeat a recent path.
    useful: u32,
    failed: u32,
    /// Hashes; the oldest comes first.
    recent_paths: [u64; RECENT_PATHS],
}

impl ClientConduct {
    /// Counts a page. A log without paths or statuses can only show the other signs.
    pub(super) fn add(&mut self, path: Option<&str>, status: Option<u16>) {
        self.pages += 1;
        match status {
            Some(500..) => self.failed += 1,
            // A download in parts asks for the same path many times.
            Some(206) => self.useful += 1,
            Some(200..300 | 304) | None => {
                self.useful += u32::from(path.is_none_or(|path| self.note_path(path)));
            }
            // Scanners often get a redirect instead of an error.
            Some(_) => {}
        }
    }

    /// Returns `false` for a repeat.
    fn note_path(&mut self, path: &str) -> bool {
        let hash = xxh3_64(path.as_bytes());
        let is_new = !self.recent_paths.contains(&hash);
        if is_new {
            self.recent_paths.rotate_left(1);
            self.recent_paths[RECENT_PATHS - 1] = hash;
        }
        is_new
    }

    pub(super) fn is_harmful(&self) -> bool {
        self.useful.saturating_mul(ONE_IN) < self.pages
            || self.failed.saturating_mul(ONE_IN) >= self.pages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_pages_are_harmful_if_they_fail_or_hammer_a_path() {
        // Each client repeats its requests a hundred times. `#` stands for the number of the round.
        let cases: [(_, &[_], _); 10] = [
            ("an upload", &[("/dav/#", 201)], false),
            (
                "a careful one",
                &[
                    ("/dav/#", 404),
                    ("/dav/#", 201),
                    ("/dav/#", 207),
                    ("/dav/#", 207),
                ],
                false,
            ),
            (
                "a crawler",
                &[("/a/#", 200), ("/b/#", 301), ("/c/#", 404)],
                false,
            ),
            ("a mirror", &[("/pool/#", 304)], false),
            ("a download in parts", &[("/large", 206)], false),
            ("password guessing", &[("/login", 200)], true),
            (
                "the same with a form",
                &[("/login", 200), ("/session", 200)],
                true,
            ),
            ("a scan", &[("/#.php", 404)], true),
            ("a scan that is redirected", &[("/#.php", 301)], true),
            (
                "an overloaded site",
                &[("/a/#", 200), ("/b/#", 200), ("/c/#", 503)],
                true,
            ),
        ];
        for (case, requests, expected) in cases {
            let mut conduct = ClientConduct::default();
            for round in 0..100 {
                for (path, status) in requests {
                    conduct.add(Some(&path.replace('#', &round.to_string())), Some(*status));
                }
            }
            assert_eq!(conduct.is_harmful(), expected, "{case}");
        }
    }
}
