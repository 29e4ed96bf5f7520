use super::{
    Delivery::{Accepted, Refused, Retry, Unknown},
    SmtpPhase::{Connect, Content, Recipient},
    *,
};

#[test]
fn only_a_clear_code_is_final_at_once() {
    #[rustfmt::skip]
    let cases = [
        // A failure before the first recipient does not concern a mail.
        (Connect, 535, "5.7.8 authentication failed", Retry),
        (Connect, 550, "5.1.1 no such sender", Retry),
        (Recipient, 421, "", Retry),
        (Recipient, 450, "4.1.1 try again later", Retry),
        (Recipient, 550, "5.1.1 <a@b.example>: User unknown", Refused),
        (Recipient, 550, "5.2.1 mailbox disabled", Refused),
        (Recipient, 553, "5.1.3 bad recipient address syntax", Refused),
        (Recipient, 556, "5.1.10 the domain takes no mail", Refused),
        (Recipient, 551, "user not local", Refused),
        // These can be about the notifier, or can go away.
        (Recipient, 550, "", Retry),
        (Recipient, 550, "no such user", Retry),
        (Recipient, 550, "relay not permitted", Retry),
        (Recipient, 550, "5.1.8 Sender address rejected: Domain not found", Retry),
        (Recipient, 550, "5.1.90 you've reached your daily limit", Retry),
        (Recipient, 552, "5.2.2 mailbox full", Retry),
        (Recipient, 552, "", Retry),
        (Recipient, 554, "5.7.1 <a@b.example>: Relay access denied", Retry),
        (Content, 250, "2.0.0 queued", Accepted),
        (Content, 452, "", Retry),
        (Content, 552, "", Refused),
        (Content, 552, "5.3.4 message size exceeds fixed limit", Refused),
        (Content, 554, "5.6.0 message could not be parsed", Refused),
        (Content, 554, "5.7.1 spam message rejected", Retry),
        (Content, 554, "5.2.0 STOREDRV.Submission.Exception:SendAsDeniedException", Retry),
        (Content, 554, "5.2.252 SendAsDenied", Retry),
        (Content, 554, "Message rejected: Email address is not verified", Retry),
        // RFC 5321 does not allow these, so the outcome is unknown.
        (Content, 251, "", Unknown),
        (Content, 354, "", Unknown),
    ];
    for (phase, code, text, delivery) in cases {
        let found = phase.reply(code, text).delivery;
        assert_eq!(found, delivery, "{phase:?}: {code} {text}");
    }
    for (phase, delivery) in [(Connect, Retry), (Recipient, Retry), (Content, Unknown)] {
        assert_eq!(phase.no_reply(String::new()).delivery, delivery);
    }
}

#[test]
fn other_refusals_are_final_after_some_time() {
    const HOUR: u64 = 3_600;
    let (accepted, vague) = ((Content, 250, ""), (Recipient, 550, "prohibited"));
    let (spam, full) = ((Content, 550, "5.7.1 spam"), (Recipient, 452, "4.2.2 full"));
    let login = (Recipient, 530, "5.7.0 log in first");
    // Each story has the second, the recipient and the reply; then the outcome, and whether `/readyz` shows it.
    #[rustfmt::skip]
    let stories: [&[_]; 6] = [
        &[(0, "a", vague, Retry, true), (3 * HOUR, "a", vague, Retry, true), (4 * HOUR, "a", vague, Refused, true),
          // This is about the next mail.
          (4 * HOUR + 1, "a", vague, Retry, true)],
        // The server works for other recipients.
        &[(0, "b", accepted, Accepted, false), (1, "a", vague, Retry, false), (HOUR, "a", vague, Retry, false)],
        // The first mail was no longer needed.
        &[(0, "a", vague, Retry, true), (24 * HOUR, "a", vague, Retry, true)],
        &[(0, "a", spam, Retry, true), (899, "a", spam, Retry, true), (900, "a", spam, Refused, true)],
        &[(0, "a", full, Retry, false), (300, "a", full, Retry, true), (3 * HOUR, "a", full, Retry, true),
          (6 * HOUR, "a", full, Retry, true)],
        &[(0, "a", login, Retry, true), (3 * HOUR, "a", login, Retry, true), (6 * HOUR, "a", login, Retry, true)],
    ];
    let begin = Instant::now();
    for story in stories {
        let mut refusals = RefusalTracker::default();
        for &(second, to, (phase, code, text), delivery, is_general) in story {
            let now = begin + Duration::from_secs(second);
            let judged = refusals.judge(to, phase, phase.reply(code, text), now);
            let found = (judged.delivery, judged.is_general);
            assert_eq!(found, (delivery, is_general), "{second}: {story:?}");
        }
    }
}
