//! Invented records in the JSON formats of Suricata (EVE), Falco and Wazuh.

use e2e::Application;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::inventory::Host;

const DOMAINS: [&str; 4] = [
    "api.example.com",
    "packages.mirror.example.org",
    "cdn.example.net",
    "telemetry.eu-west.example.com",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sensor {
    Suricata,
    Falco,
    Wazuh,
}

impl Sensor {
    pub(super) const ALL: [Self; 3] = [Self::Suricata, Self::Falco, Self::Wazuh];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Suricata => "suricata",
            Self::Falco => "falco",
            Self::Wazuh => "wazuh",
        }
    }

    pub(super) fn topic(self, sensors: &Application) -> String {
        format!("{}.{}", sensors.id(), self.name())
    }
}

/// A time in UTC, to the millisecond and without a zone. Each sensor appends its own digits and zone.
pub(super) struct Time(String);

impl Time {
    pub(super) fn now() -> Self {
        let now = jiff::Timestamp::now();
        Self(now.strftime("%Y-%m-%dT%H:%M:%S%.3f").to_string())
    }
}

/// What a record says.
#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    pub(super) sensor: Sensor,
    pub(super) host: Host,
    pub(super) is_finding: bool,
}

impl Event {
    pub(super) fn json(self, Time(time): &Time, rng: &mut StdRng) -> String {
        match self.sensor {
            Sensor::Suricata => suricata(self, time, rng),
            Sensor::Falco => falco(self, time, rng),
            Sensor::Wazuh => wazuh(self, time, rng),
        }
    }
}

fn pick<T: Copy>(choices: &[T], rng: &mut StdRng) -> T {
    choices[rng.random_range(0..choices.len())]
}

/// Traffic between the host and an address outside of the inventory, in either direction.
fn suricata(event: Event, time: &str, rng: &mut StdRng) -> String {
    let time = format!("{time}{:03}+0000", rng.random_range(0..1_000));
    let (mut source, mut destination) = (
        event.host.address(),
        format!("203.0.113.{}", rng.random_range(1..255)),
    );
    if rng.random_ratio(1, 4) {
        (source, destination) = (destination, source);
    }
    let (kind, details) = match rng.random_range(0..10) {
        _ if event.is_finding => ("alert", alert(1, &time, rng)),
        0 => ("alert", alert(rng.random_range(2..=3), &time, rng)),
        1..5 => ("flow", flow(&time, rng)),
        5..8 => ("dns", dns(rng)),
        _ => ("tls", tls(rng)),
    };
    format!(
        r#"{{"timestamp":"{time}","flow_id":{},"in_iface":"eth0","event_type":"{kind}","src_ip":"{source}","src_port":{},"dest_ip":"{destination}","dest_port":{},"proto":"TCP",{details},"host":"ids-{}"}}"#,
        rng.random_range(0..1_u64 << 51),
        rng.random_range(32_768..61_000),
        if kind == "dns" { 53 } else { 443 },
        rng.random_range(1..5),
    )
}

fn alert(severity: u8, time: &str, rng: &mut StdRng) -> String {
    let (signature, category) = match severity {
        1 => ("Beacon to a known control server", "Command and control"),
        2 => ("Scan of many ports from one address", "Reconnaissance"),
        _ => ("Outdated version of TLS in a handshake", "Policy violation"),
    };
    format!(
        r#""alert":{{"action":"allowed","gid":1,"signature_id":{},"rev":2,"signature":"{signature}","category":"{category}","severity":{severity}}},"app_proto":"tls","direction":"to_server","flow":{{{},"start":"{time}"}}"#,
        rng.random_range(1_000_000..1_001_000),
        counters(rng),
    )
}

fn flow(time: &str, rng: &mut StdRng) -> String {
    format!(
        r#""app_proto":"tls","flow":{{{},"start":"{time}","end":"{time}","age":0,"state":"closed","reason":"timeout","alerted":false}},"tcp":{{"tcp_flags":"1b","syn":true,"fin":true,"ack":true,"state":"closed"}}"#,
        counters(rng),
    )
}

fn counters(rng: &mut StdRng) -> String {
    let (sent, received) = (rng.random_range(3..200), rng.random_range(3..900));
    format!(
        r#""pkts_toserver":{sent},"pkts_toclient":{received},"bytes_toserver":{},"bytes_toclient":{}"#,
        sent * 140,
        received * 1_100,
    )
}

fn dns(rng: &mut StdRng) -> String {
    format!(
        r#""dns":{{"version":3,"type":"request","tx_id":0,"id":{},"flags":"100","rd":true,"opcode":0,"rcode":"NOERROR","queries":[{{"rrname":"{}","rrtype":"A"}}]}}"#,
        rng.random::<u16>(),
        pick(&DOMAINS, rng),
    )
}

fn tls(rng: &mut StdRng) -> String {
    format!(
        r#""tls":{{"subject":"CN={0}","issuerdn":"C=US, O=Example Trust, CN=Example CA 2","sni":"{0}","version":"TLS 1.2","notbefore":"2026-11-02T00:00:00","notafter":"2027-05-01T23:59:59","ja3":{{"hash":"{1:032x}"}}}}"#,
        pick(&DOMAINS, rng),
        rng.random::<u128>(),
    )
}

fn falco(event: Event, time: &str, rng: &mut StdRng) -> String {
    let harmless = [
        ("Notice", "Package manager in a container", "apt-get update"),
        ("Warning", "Read of a sensitive file", "cat /etc/sudoers"),
        ("Informational", "New privileged container", "runc init"),
    ];
    let (priority, rule, command) = match event.is_finding {
        true => ("Critical", "Shell from a web server", r#"sh -c \"id\""#),
        false => pick(&harmless, rng),
    };
    let time = format!("{time}{:06}Z", rng.random_range(0..1_000_000));
    let container = rng.random_range(0..1_u64 << 48);
    format!(
        r#"{{"hostname":"{}","output":"{}: {priority} {rule} | evt_type=execve user=root user_uid=0 command={command} container_id={container:012x} container_name=app","output_fields":{{"container.id":"{container:012x}","container.image.repository":"registry.example.com/app","container.name":"app","evt.type":"execve","proc.cmdline":"{command}","proc.pid":{},"proc.pname":"containerd-shim","user.name":"root","user.uid":0}},"priority":"{priority}","rule":"{rule}","source":"syscall","tags":["container","process"],"time":"{time}"}}"#,
        event.host.name(),
        &time[11..29],
        rng.random_range(300..4_000_000),
    )
}

fn wazuh(event: Event, time: &str, rng: &mut StdRng) -> String {
    let harmless = [
        (3, "A login succeeded", "Accepted publickey"),
        (5, "A login failed", "Failed password"),
        (7, "A login at an unusual time", "Accepted password"),
    ];
    let (level, description, message) = match event.is_finding {
        true => (12, "A login after many failures", "Accepted password"),
        false => pick(&harmless, rng),
    };
    let (name, address) = (event.host.name(), event.host.address());
    let client = format!("198.51.100.{}", rng.random_range(1..255));
    let port = rng.random_range(32_768..61_000);
    format!(
        r#"{{"timestamp":"{time}+0000","rule":{{"level":{level},"description":"{description}","id":"1000{level:02}","firedtimes":{},"mail":false,"groups":["syslog","sshd","authentication"]}},"agent":{{"id":"{:03}","name":"{name}","ip":"{address}"}},"manager":{{"name":"manager-1"}},"id":"1799409600.{}","full_log":"{time} {name} sshd[812]: {message} for deploy from {client} port {port} ssh2","predecoder":{{"program_name":"sshd","hostname":"{name}"}},"decoder":{{"parent":"sshd","name":"sshd"}},"data":{{"srcip":"{client}","srcport":"{port}","dstuser":"deploy"}},"location":"journald"}}"#,
        rng.random_range(1..5_000),
        event.host.0 + 1,
        rng.random_range(0..90_000_000),
    )
}
