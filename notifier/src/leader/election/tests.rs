use common::process::config::try_parse;

use super::*;

#[test]
fn both_group_protocols_are_accepted() {
    for protocol in ["classic", "consumer"] {
        let args = [
            "notifier",
            "--to=a@example.com",
            "--bootstrap-servers=127.0.0.1:1",
            &format!("--kafka=group.protocol={protocol}"),
        ];
        let config: Config = try_parse(args.map(Into::into).into()).unwrap();
        let joined = LeaderElection::join(&config, "a.states", &Health::starting());
        assert!(joined.is_ok(), "{protocol}: {:?}", joined.err());
    }
}
