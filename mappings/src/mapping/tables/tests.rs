use std::fs;

use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::mapping::expression::{Expression, Purpose, Scope};

const HOST: &str = "tables.ip['10.0.0.1'].host";

type Change = fn(&Path, &str);

struct Inventory {
    folder: TempDir,
    files: TableFiles,
    name: &'static str,
}

impl Inventory {
    fn new(name: &'static str, content: impl AsRef<[u8]>) -> Self {
        let (folder, files) = (TempDir::new().unwrap(), TableFiles::default());
        fs::write(folder.path().join(name), content).unwrap();
        Self {
            folder,
            files,
            name,
        }
    }

    /// The value of the expression as JSON, or why a mapping with it is rejected.
    fn value_of(&self, formula: &str) -> String {
        let expression = Expression::parse(formula).unwrap();
        let uses = &expression.inputs.tables;
        let tables = match read(json!(self.name), self.folder.path(), uses, &self.files) {
            Ok(tables) => tables,
            Err(why) => return why.split_once(self.name).unwrap().1.to_owned(),
        };
        let scope = Scope {
            tables: Some(&tables),
            ..Scope::default()
        };
        json!(expression.evaluate(&scope, Purpose::Value).unwrap().value).to_string()
    }

    /// Returns the error of the new version.
    fn change(&self, content: &str, change: Change) -> String {
        change(&self.folder.path().join(self.name), content);
        assert_eq!(self.files.refresh(), [], "the file may still grow");
        self.files.refresh();
        self.files.statuses().remove(0).error.unwrap_or_default()
    }
}

fn overwrite(path: &Path, content: &str) {
    fs::write(path, content).unwrap();
}

fn replace(path: &Path, content: &str) {
    fs::write(path.with_extension("new"), content).unwrap();
    fs::rename(path.with_extension("new"), path).unwrap();
}

#[test]
fn an_address_finds_the_smallest_network() {
    let inventory = Inventory::new(
        "a.toml",
        r#"[hosts]
        "10.0.0.0/8" = "lan"
        "10.0.8.0/24" = "office"
        "10.0.8.7/32" = "printer"
        "10.0.9.5/24" = "web-1"
        "2001:db8::/32" = "lab"
        "2001:db8::1" = "web-2"
        "10.1.0.1, 10.2.0.1" = "router"
        "10.3.0.0/255.255.0.0" = "masked"
        "10.4.0.3-10.4.0.9" = "pool"
        7 = ["a", "b"]"#,
    );
    for (key, expected) in [
        ("'10.0.8.7'", "printer"),
        ("'10.0.8.8'", "office"),
        ("'::ffff:10.0.8.8'", "office"),
        ("'10.0.8.0/24'", "office"),
        ("'10.0.9.5'", "web-1"),
        ("'10.0.9.6'", "lan"),
        ("'2001:0db8:0:0:0:0:0:1'", "web-2"),
        ("'2001:db8::2'", "lab"),
        ("'10.2.0.1'", "router"),
        ("'10.3.7.7'", "masked"),
        ("'10.4.0.9'", "pool"),
        ("'10.4.0.10'", "lan"),
        ("7", "[a,b]"),
        ("'11.0.0.1'", "null"),
        ("'10.0.8'", "null"),
    ] {
        assert_eq!(
            inventory
                .value_of(&format!("tables.hosts[{key}]"))
                .replace('"', ""),
            expected,
            "{key}"
        );
    }
}

#[test]
fn each_column_is_a_table_and_repeated_keys_give_a_list() {
    let inventory = Inventory::new(
        "a.csv",
        "ip,host,Owning team\n10.0.0.1,web-1,shop\n10.0.0.2,web-1,shop\n,web-1,data\n10.0.1.0/24,office,\n",
    );
    for (formula, expected) in [
        (HOST, r#""web-1""#),
        ("tables.host['web-1']['Owning team']", r#"["shop","data"]"#),
        ("tables.ip['10.0.1.9'].host", r#""office""#),
        ("tables.ip['10.0.1.9']['Owning team']", "null"),
        ("tables.ip[''].host", "null"),
        (
            "'web-1' in tables.host and 'web-2' not in tables.host",
            "true",
        ),
        (
            "tables.ip['10.0.0.1'].name",
            r#": there is no column "name"; the first row has "ip", "host", "Owning team""#,
        ),
    ] {
        assert_eq!(inventory.value_of(formula), expected, "{formula}");
    }
}

#[test]
fn csv_is_read_as_people_save_it_or_its_mistake_is_named() {
    let utf16 = "\u{feff}ip\thost\r\n10.0.0.1\twéb, 1\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes);
    let utf16 = Vec::from_iter(utf16);
    let good: [&[u8]; 6] = [
        "ip,host\n10.0.0.1,\"wéb, 1\"".as_bytes(),
        "\u{feff}ip;host;\r\n;;\r\n 10.0.0.1 ;wéb, 1;\r\n\r\n".as_bytes(),
        "sep=;\r\nip;host\r\n10.0.0.1;wéb, 1\r\n".as_bytes(),
        "#TYPE Selected.Host\r\n\"ip\",\"host\"\r\n\"10.0.0.1\",\"wéb, 1\"\r\n".as_bytes(),
        "ip,\"a;b;c;d\",host\r10.0.0.1/24,\"two\nlines\",\"wéb, 1\",\r".as_bytes(),
        &utf16,
    ];
    for content in good {
        assert_eq!(
            Inventory::new("a.CSV", content).value_of(HOST),
            "\"wéb, 1\"",
            "{}",
            content.escape_ascii()
        );
    }
    let bad: [(&[u8], &str); 6] = [
        (
            b"ip,host\r\n10.0.0.1,a\r\n\r\n10.0.0.2\r\n",
            "line 4: it has 1 cells",
        ),
        (
            b"Hosts of January\nip,host\n10.0.0.1,a\n",
            "line 2: it has 2 cells, but the first row, which must name the columns, has 1",
        ),
        (
            b"ip,host\n10.0.0.1,\"a\n10.0.0.2,b\n",
            "line 2: a quotation mark is not closed",
        ),
        (
            b"ip,host,host\n10.0.0.1,a,b\n",
            "several columns have the name \"host\"",
        ),
        (b"10.0.0.1,a\n", "there is no column \"ip\""),
        (b"ip,host\n10.0.0.1,w\xe9b\n", "line 2 is not UTF-8"),
    ];
    for (content, expected) in bad {
        let found = Inventory::new("a.csv", content).value_of(HOST);
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_bad_version_leaves_the_last_good_one_in_force() {
    let export = |host: &str, rows: u32| {
        let rows = (1..=rows).map(|row| format!("10.0.0.{row},{host}\n"));
        ["ip,host\n".to_owned()]
            .into_iter()
            .chain(rows)
            .collect::<String>()
    };
    let inventory = Inventory::new("a.csv", export("a", 100));
    assert_eq!(inventory.value_of(HOST), "\"a\"");
    let first = inventory.files.statuses().remove(0).version;
    assert_eq!(inventory.change(&export("bb", 95), overwrite), "");
    assert_eq!(inventory.value_of(HOST), "\"bb\"");
    assert_ne!(inventory.files.statuses()[0].version, first);

    let remove = |path: &Path, _: &str| fs::remove_file(path).unwrap();
    let bad: [(&str, Change, &str); 6] = [
        (&export("c", 50), overwrite, "it has 50 rows instead of 95"),
        (
            &(export("c", 95) + "10.0.1.1,we"),
            overwrite,
            "its last line has no line break",
        ),
        ("", replace, "it has no rows"),
        (
            "ip,name\n10.0.0.1,c\n",
            replace,
            "there is no column \"host\"",
        ),
        ("ip,host\n10.0.0.1", replace, "line 2"),
        ("", remove, "No such file"),
    ];
    for (content, change, expected) in bad {
        let error = inventory.change(content, change);
        assert!(error.starts_with(expected), "{error}");
        assert_eq!(inventory.value_of(HOST), "\"bb\"");
    }
    assert_eq!(inventory.change(&export("d", 1), replace), "");
    assert_eq!(inventory.value_of(HOST), "\"d\"");
}

#[test]
fn a_file_without_rows_is_reported_from_the_start() {
    let inventory = Inventory::new("a.csv", "ip,host\n");
    assert_eq!(inventory.value_of(HOST), "null");
    assert_eq!(
        inventory.files.statuses()[0].error.as_deref(),
        Some("it has no rows")
    );
    assert_eq!(inventory.change("ip,host\n10.0.0.1,a\n", overwrite), "");
}
