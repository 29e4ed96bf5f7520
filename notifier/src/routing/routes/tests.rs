use super::{
    file::{MAX_LABELS_BYTES, MAX_TEXT_BYTES},
    *,
};

pub(crate) fn parse(text: &str) -> Result<Vec<Route>, Vec<String>> {
    file::parse(text, "routes.toml".as_ref())
}

/// The only recipient of a route with this template, or without one if `template` is empty.
pub(crate) fn contact(to: &str, template: &str) -> Arc<ContactPoint> {
    let mut text = format!("[[routes]]\nname = 'a'\nrecipients = ['{to}']\n");
    if !template.is_empty() {
        text = format!("{text}template = '{template}'");
    }
    let routes = Routes::new(parse(&text).unwrap());
    Arc::clone(routes.contacts().next().unwrap())
}

#[test]
fn each_webhook_has_a_name_of_its_own() {
    let route = |name: &str, paths: &[&str]| {
        let urls = paths
            .iter()
            .map(|p| format!("'webhook+https://a.example/{p}'"));
        format!(
            "[[routes]]\nname = '{name}'\nrecipients = [{}]\n",
            urls.format(",")
        )
    };
    let text = route("shop", &["z", "y"]) + &route("blog", &["y", "x"]);
    let routes = Routes::new(parse(&text).unwrap());
    for (path, name) in [("z", "(shop)"), ("y", "(shop) #2"), ("x", "(blog)")] {
        let to: Receiver = format!("webhook+https://a.example/{path}").parse().unwrap();
        let found = routes.contact(&to.address()).unwrap().to_string();
        assert_eq!(found, format!("webhook at a.example {name}"));
    }
}

#[test]
fn transitions_match() {
    // Transition, previous verdict, new verdict, and whether the transition matches.
    let cases = [
        ("* -> *", Some("CLEAR"), "UNDER_ATTACK", true),
        ("* -> *", None, "UNDER_ATTACK", true),
        ("* -> *", None, "CLEAR", false),
        ("* -> UNDER_ATTACK", None, "UNDER_ATTACK", true),
        ("NEW -> *", None, "UNDER_ATTACK", true),
        ("NEW -> *", Some("CLEAR"), "UNDER_ATTACK", false),
        ("NEW -> CLEAR", None, "UNDER_ATTACK", false),
        ("* -> UNDER_ATTACK", Some("CLEAR"), "UNDER_ATTACK", true),
        (
            "* -> UNDER_ATTACK",
            Some("UNDETERMINED"),
            "UNDER_ATTACK",
            true,
        ),
        ("* -> UNDER_ATTACK", Some("UNDER_ATTACK"), "CLEAR", false),
        ("UNDER_ATTACK -> *", Some("UNDER_ATTACK"), "CLEAR", true),
        ("UNDER_ATTACK -> *", Some("CLEAR"), "UNDETERMINED", false),
        ("UNDER_ATTACK -> *", None, "CLEAR", false),
        ("CLEAR->UNDER_ATTACK", Some("CLEAR"), "UNDER_ATTACK", true),
        (
            "  CLEAR  ->  UNDER_ATTACK ",
            Some("UNDETERMINED"),
            "UNDER_ATTACK",
            false,
        ),
    ];
    for (text, previous, verdict, expected) in cases {
        let transition: TransitionPattern = text.parse().unwrap();
        assert_eq!(
            transition.matches(previous, verdict, Level::named(verdict)),
            expected,
            "{text}: {previous:?} to {verdict}"
        );
    }
    for bad in [
        "",
        "CLEAR",
        "->",
        "CLEAR -> ",
        "CLEAR -> NEW",
        "A B -> C",
        "* -> UNDER_ATACK",
        "* -> under_attack",
        "CLAER -> UNDER_ATTACK",
        "CLER -> *",
        "UNDETERMINDED -> *",
        "new -> *",
        "* -> **",
    ] {
        assert!(bad.parse::<TransitionPattern>().is_err(), "{bad}");
    }
}

const FILE: &str = r#"
    [[routes]]
    name = "attacks on shops"
    recipients = ["Shops <shops@example.com>", "ops@example.com"]
    objects = ["shop-*.example.com", "checkout.example.com"]
    transitions = ["* -> UNDER_ATTACK", "NEW -> UNDER_ATTACK"]

    [[routes]]
    name = "everything"
    recipients = ["ops@example.com"]
"#;

#[test]
fn says_all_that_is_wrong_with_a_file() {
    let errors = parse(
        &r#"
        colour = "blue"
        [[routes]]
        name = "a"
        recipients = ["nobody", "a@example.com"]
        objects = ["[z"]
        transitions = ["CLEAR"]
        [[routes]]
        name = "a"
        recipients = []
        [[routes]]
        name = "b"
        recipient = ["b@example.com"]
        [[routes]]
        name = "c"
        recipients = ["c@example.com"]
        runbook = "LONG"
    "#
        .replace("LONG", &"x".repeat(MAX_TEXT_BYTES + 1)),
    )
    .unwrap_err();
    let expected = [
        "there is no setting \"colour\"",
        "route \"a\": recipients: \"nobody\" is no mail address",
        "route \"a\": transitions: \"CLEAR\" is not a transition",
        "route \"a\": objects: error parsing glob '[z'",
        "route 2: there is another named \"a\"",
        "route \"a\": recipients: there must be at least one",
        "route 3: ",
        "route \"c\": runbook: more than 1000 bytes",
    ];
    assert_eq!(errors.len(), expected.len(), "{errors:#?}");
    for (error, expected) in errors.iter().zip(expected) {
        assert!(error.starts_with(expected), "{error}");
    }
    assert_eq!(parse("").unwrap_err(), ["there is no [[routes]]"]);
    assert!(parse("routes = 1").is_err());
    assert!(parse("[[routes").is_err());
    for pasted in ["[[routes]]\nname =\u{a0}'a'", "```toml\n[[routes]]\n```"] {
        assert!(parse(pasted).unwrap_err()[0].contains("web page"));
    }
}

#[test]
fn the_shipped_example_is_good() {
    let routes = parse(include_str!("../../../routes.example.toml")).unwrap();
    let names: Vec<&str> = routes
        .iter()
        .map(|route| route.settings.name.as_str())
        .collect();
    assert_eq!(
        names,
        [
            "shops",
            "database team",
            "agents",
            "on call",
            "escalation",
            "pager",
            "chat",
            "tickets"
        ]
    );
    let concerned = Routes::new(routes);
    assert_eq!(concerned.unused_keys(), [""; 0]);
    let count = |site| {
        concerned
            .recipients_of(RouteTarget::Object(site, &[]))
            .len()
    };
    assert_eq!(count("eu.shop.example.com"), 7);
    assert_eq!(count("blog.example.com"), 6);
}

#[test]
fn patterns_match_a_host_name_in_any_spelling() {
    let cases = [
        ("Shop.Example.com", "shop.example.com", true),
        ("shop.example.com", "Shop.Example.com", true),
        ("*.Example.com.", "shop.example.com", true),
        ("shop.example.com", "shop.example.com.", true),
        ("münchen.example", "xn--mnchen-3ya.example", true),
        ("MÜN*.example", "xn--mnchen-3ya.example", true),
        ("xn--mnchen-3ya.example", "münchen.example", true),
        ("xn--mnch*", "xn--mnchen-3ya.example", true),
        ("[S-T]hop.example", "shop.example", true),
        // This set of characters is empty in lower case.
        ("[Z-a]", "Z", true),
        ("shop.example.com", "shop.example.org", false),
        (" shop.example.com ", "shop.example.com", true),
        ("http://shop.example/*", "shop.example/health", true),
        ("FRA-*", "fra-ams", true),
        ("https://*.example.com/", "shop.example.com", true),
        ("shop.example.com:443", "shop.example.com", true),
        (
            "https://Shop.example.com:8443/",
            "shop.example.com:8443",
            true,
        ),
        ("shop.example.com", "shop.example.com:8443", true),
        ("*:*", "shop.example.com", false),
        // These are not host names, so they are different objects.
        ("shop/checkout", "Shop/Checkout", false),
    ];
    let matches = |pattern: &str, object: &str| {
        let route = format!("name = 'a'\nrecipients = ['a@example.com']\nobjects = ['{pattern}']");
        let routes = Routes::new(parse(&format!("[[routes]]\n{route}")).unwrap());
        !routes
            .recipients_of(RouteTarget::Object(object, &[]))
            .is_empty()
    };
    for (pattern, object, expected) in cases {
        let found = matches(pattern, object);
        assert_eq!(found, expected, "{pattern}: {object}");
    }
}

#[test]
fn a_change_is_explained() {
    let routes = Routes::new(parse(FILE).unwrap());
    let explained = |object: &str, change: &str| {
        let level_of = |verdict: &str| match verdict {
            "UP" => Level::Normal,
            other => Level::named(other),
        };
        let found = routes.explain(
            RouteTarget::parse(object),
            &change.parse().unwrap(),
            level_of,
        );
        let lines = found
            .iter()
            .map(|(to, by)| format!("{to}: {}", by.join(", ")));
        lines.collect::<Vec<_>>()
    };
    let both = [
        "ops@example.com: attacks on shops, everything",
        "shops@example.com: attacks on shops",
    ];
    for (object, change, expected) in [
        ("shop-1.example.com", "CLEAR -> UNDER_ATTACK", &both[..]),
        // A recipient that was told of an attack is also told of its end.
        ("shop-1.example.com", "UNDER_ATTACK -> CLEAR", &both),
        (
            "blog.example.com",
            "NEW -> UNDER_ATTACK",
            &["ops@example.com: everything"],
        ),
        ("blog.example.com", "CLEAR -> UNDETERMINED", &[]),
        ("blog.example.com", "NEW -> CLEAR", &[]),
        ("192.0.2.0/24", "NEW -> UP", &[]),
        (
            "192.0.2.0/24",
            "UP -> DOWN",
            &["ops@example.com: everything"],
        ),
        (
            "192.0.2.0/24",
            "DOWN -> UP",
            &["ops@example.com: everything"],
        ),
    ] {
        assert_eq!(explained(object, change), expected, "{object}: {change}");
    }
    assert!(
        !"* -> CLEAR"
            .parse::<TransitionPattern>()
            .unwrap()
            .is_a_change()
    );
    let escalation =
        "[[routes]]\nname = \"head\"\nrecipients = [\"a@example.com\"]\nafter = \"15m\"";
    let routes = Routes::new(parse(escalation).unwrap());
    for (change, is_told) in [
        ("CLEAR -> UNDER_ATTACK", true),
        ("UNDER_ATTACK -> UNDETERMINED", true),
        ("CLEAR -> UNDETERMINED", false),
    ] {
        let found = routes.explain(
            RouteTarget::parse("shop"),
            &change.parse().unwrap(),
            Level::named,
        );
        let names: Vec<&String> = found.values().flatten().collect();
        let expected = "head (only if nobody acknowledges it within 15m)";
        assert_eq!(
            names,
            Vec::from_iter(is_told.then_some(expected)),
            "{change}"
        );
    }
}

#[test]
fn labels_are_checked() {
    let long = format!("severity = '{}'", "x".repeat(MAX_LABELS_BYTES));
    for (setting, expected) in [
        ("labels = { team_2 = 'web' }", None),
        ("labels = { 'on-call' = 'web' }", Some("must be a word")),
        ("labels = { 2nd = 'web' }", Some("must be a word")),
        ("labels = { object = 'web' }", Some("sets object itself")),
        (&long, Some("more than 500 bytes")),
    ] {
        let text = format!("[[routes]]\nname = 'a'\nrecipients = ['a@example.com']\n{setting}");
        let errors = parse(&text).err().unwrap_or_default().concat();
        let is_right = expected.map_or(errors.is_empty(), |text| errors.contains(text));
        assert!(is_right, "{setting}: {errors}");
    }
}

#[test]
fn variables_are_replaced_or_refused() {
    let route = |to| parse(&format!("[[routes]]\nname = 'a'\nrecipients = ['{to}']"));
    // Cargo sets this variable for tests.
    let routes = route("${CARGO_PKG_NAME}@example.com").unwrap();
    assert!(routes[0].has("notifier@example.com"));
    let why = route("webhook+https://a.example/${NO_SUCH_VARIABLE}").unwrap_err();
    assert!(why[0].contains("NO_SUCH_VARIABLE"), "{why:?}");
}

#[test]
fn teams_that_share_the_url_of_a_pager_are_paged_with_their_own_keys() {
    let route = |name: &str, key: &str| {
        format!(
            "[[routes]]\nname = '{name}'\nobjects = ['{name}']\nreceiver = '{key}'\ntemplate = 'pagerduty'\nrecipients = ['webhook+https://a.example/']\n"
        )
    };
    let teams = [
        ("shop", "key a"),
        ("db", "key b"),
        ("blog", "key a"),
        ("dns", "key b"),
    ];
    let routes = Routes::new(parse(&teams.map(|(name, key)| route(name, key)).concat()).unwrap());
    assert_eq!(routes.contacts().count(), 2);
    for (object, key) in teams {
        let to = routes
            .recipients_of(RouteTarget::Object(object, &[]))
            .into_keys()
            .exactly_one()
            .unwrap();
        assert_eq!(
            routes.contact(&to).unwrap().receiver_name.as_deref(),
            Some(key)
        );
    }
}

#[test]
fn a_misplaced_url_gets_one_error_that_does_not_show_it() {
    let url = "webhook+https://a.example/s3cret";
    for (to, template, expected) in [
        (format!("{url}, {url}"), "slack", "quotes of its own"),
        (format!("Chat <{url}>"), "slack", "and nothing else"),
        (url.replace("//", "//me:a#b@"), "ntfy", "percent-encode"),
        (url.to_owned(), url, "name a template"),
    ] {
        let errors = parse(&format!(
            "[[routes]]\nname = 'a'\nrecipients = ['{to}']\ntemplate = '{template}'"
        ))
        .unwrap_err();
        assert!(
            errors.len() == 1 && errors[0].contains(expected) && !errors[0].contains("s3cret"),
            "{errors:?}"
        );
    }
}

#[test]
fn a_route_with_fields_needs_all_of_them_and_is_not_for_operators() {
    let text = "[[routes]]\nname = 'a'\nrecipients = ['a@example.com']\nfields = { team = ['shop', 'blog'], port = 443 }";
    let routes = Routes::new(parse(text).unwrap());
    let has = |target: RouteTarget<'_>| routes.of_target(target).next().is_some();
    for (team, port, expected) in [
        ("blog", 443, true),
        ("blog", 80, false),
        ("data", 443, false),
    ] {
        let fields = [Fields::new().with("team", team).with("port", port)];
        assert_eq!(
            has(RouteTarget::Object("web", &fields)),
            expected,
            "{team} {port}"
        );
    }
    assert!(!has(RouteTarget::Object("web", &[])));
    assert!(!has(RouteTarget::Outage(None)) && !has(RouteTarget::Agent("edge")));

    let routes = Routes::new(parse(&format!("{text}\noutages = true")).unwrap());
    assert_eq!(routes.of_target(RouteTarget::Outage(None)).count(), 1);
}
