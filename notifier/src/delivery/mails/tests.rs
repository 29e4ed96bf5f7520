use super::*;
use crate::delivery::smtp::answer::Phase::Connect;

#[test]
fn refused_logins_are_tried_every_three_minutes() {
    let mut logins = Logins::default();
    let begin = Instant::now();
    let at = |second| begin + Duration::from_secs(second);
    let refused = Connect.reply(535, "5.7.8 authentication failed");
    // Mails for several recipients begin together.
    for second in [0, 1] {
        assert_eq!(logins.begin(at(second)), Ok(()));
    }
    for second in [2, 3] {
        logins.end(Some(&refused), at(second));
    }
    assert_eq!(logins.begin(at(182)), Err(refused.clone()));
    assert_eq!(logins.begin(at(183)), Ok(()));
    assert_eq!(logins.begin(at(183)), Err(refused.clone()));
    // The server locks the notifier out.
    let locked = Connect.reply(454, "4.7.0 too many login attempts");
    logins.end(Some(&locked), at(184));
    assert_eq!(logins.begin(at(362)), Err(refused));
    assert_eq!(logins.begin(at(363)), Ok(()));
    logins.end(None, at(364));
    assert_eq!(logins.begin(at(365)), Ok(()));
}
