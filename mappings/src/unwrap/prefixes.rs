//! What containers and syslog write before a line.

use std::sync::LazyLock;

use regex_automata::meta::Regex;

use crate::split::pattern::compile;

/// A line without its first prefix; `None` if it has none. A time can be a prefix or a part of the line, so the caller tries both.
pub(crate) fn without_prefix(line: &str) -> Option<&str> {
    const PATTERN: &str = r"(?x) ^ (?:
        # `kubectl logs --prefix`, or `docker compose logs`
        \[pod/\S+\]\x20 | [\w.-]+\x20+\|\x20 |
        # the header of RFC 5424 with its structured data, and the space or byte-order mark that a message can begin with
        <\d+>1 (?:\x20\S+){5} \x20 (?: - | (?:\[(?:[^\]\\]|\\.)*\])+ ) \x20+ (?:\xEF\xBB\xBF)? |
        # syslog's priority, or the time from syslog, CloudWatch's export or `docker logs --timestamps`
        <\d+> | (?: \d{4}-\d\d-\d\dT\S+ | \w{3}\x20[\x20\d]\d\x20[\d:]{8} ) \x20
        # and then the stream in the files of a Kubernetes node, or syslog's program. HAProxy leaves out the host before it
        (?: std(?:out|err)\x20F\x20 | [\w.-]+\x20[\w./-]+(?:\[\d+\])?:\x20 | [\w./-]+\[\d+\]:\x20 )?
    )";
    static PREFIX: LazyLock<Regex> = LazyLock::new(|| compile(PATTERN).expect("a valid pattern"));
    line.get(PREFIX.find(line)?.end()..)
}
