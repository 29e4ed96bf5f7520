use engine::testing::ProcessorDriver;

use super::*;

const STATE: &str =
    r#"{"type": "record", "name": "State", "fields": [{"name": "verdict", "type": "string"}]}"#;

fn driver() -> ProcessorDriver<DomainAttacks> {
    let suffixes = vec!["co.uk".to_owned()];
    ProcessorDriver::of_service(Settings { suffixes }, 0)
}

fn publish(driver: &mut ProcessorDriver<DomainAttacks>, site: &str, verdict: &str) {
    driver.record(
        site,
        STATE,
        &std::collections::BTreeMap::from([("verdict", verdict)]),
    );
}

fn domain(sites: i64, under_attack: &[&str], contact: Option<&str>) -> Option<Domain> {
    Some(Domain {
        sites,
        under_attack: under_attack.iter().map(|site| (*site).to_owned()).collect(),
        contact: contact.map(str::to_owned),
    })
}

#[test]
fn a_site_counts_once_and_leaves_its_domain_when_it_is_deleted() {
    let mut driver = driver();
    for (site, verdict) in [
        ("a.example.com", "CLEAR"),
        ("b.example.com", "UNDER_ATTACK"),
        ("b.example.com", "UNDER_ATTACK"),
    ] {
        publish(&mut driver, site, verdict);
    }
    driver.commit();
    driver.crash();
    for site in ["b.example.com", "unknown.example.com", "a.example.com"] {
        driver.raw(Some(site.as_bytes()), None);
    }
    let expected = [
        domain(1, &[], None),
        domain(2, &["b.example.com"], None),
        domain(1, &[], None),
        None,
    ];
    assert_eq!(
        driver.outputs(),
        expected.map(|value| ("example.com".to_owned(), value))
    );
    assert!(driver.value("example.com").is_none() && driver.rows(&SITES, "example.com").is_empty());
    driver.assert_derived();
}

#[test]
fn an_operator_sets_only_the_contact_and_a_deletion_removes_the_sites() {
    let mut driver = driver();
    publish(&mut driver, "a.example.com", "UNDER_ATTACK");
    publish(&mut driver, "a.example.community", "CLEAR");
    driver
        .set("example.com", &domain(7, &["invented"], Some("ann")))
        .unwrap();
    assert_eq!(
        driver.value("example.com"),
        domain(1, &["a.example.com"], Some("ann"))
    );
    driver.delete("example.com").unwrap();
    assert!(driver.rows(&SITES, "example.com").is_empty());
    assert_eq!(driver.rows(&SITES, "example.community").len(), 1);
}

#[test]
fn each_spelling_of_a_site_has_its_domain() {
    for (site, expected) in [
        ("example.com", "example.com"),
        ("a.b.example.com:8443/v1.2/x", "example.com"),
        ("tcp://db.example.com:5432", "example.com"),
        ("shop.example.co.uk", "example.co.uk"),
        ("192.0.2.1:8080", "192.0.2.1"),
        ("2001:db8::1", "2001:db8::1"),
        ("intranet", "intranet"),
    ] {
        let mut driver = driver();
        publish(&mut driver, site, "CLEAR");
        assert_eq!(driver.value(expected), domain(1, &[], None), "{site}");
    }
}
