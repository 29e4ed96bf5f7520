//! Generates the reference of flags and variables from the golden `--help` files, which other tests compare with the
//! programs.

use std::{fmt::Write as _, fs};

use clap::Args as _;
use engine::scenario::general::Scenario;
use expect_test::expect_file;
use from_file::FromFile;
use manual::{files, project_path};

const INTRODUCTION: &str = "\
<!-- Generated from the code by `UPDATE_EXPECT=1 cargo test --workspace --test manual`. Do not edit. -->
# Flags and variables

[Configuration](configuration.md) explains how flags, variables and files combine. A command lists only the flags that
the program's first section lacks, or that have another meaning there.
";

/// One option in the output of `--help`.
#[derive(Debug, Default, Clone, PartialEq)]
struct Flag {
    /// The heading above the option, such as `Kafka`.
    group: String,
    /// Such as `--quorum <VOTES>`.
    usage: String,
    variable: Option<String>,
    default: Option<String>,
    meaning: String,
}

impl Flag {
    fn row(&self) -> String {
        let code = |text: Option<&String>| text.map(|text| format!("`{text}`")).unwrap_or_default();
        let cells = [
            code(Some(&self.usage)),
            code(self.variable.as_ref()),
            code(self.default.as_ref()),
            self.meaning.clone(),
        ];
        format!(
            "| {} |\n",
            cells.map(|cell| cell.replace('|', "\\|")).join(" | ")
        )
    }

    fn add_line(&mut self, line: &str) {
        let tagged = |tag| line.strip_prefix(tag)?.strip_suffix(']');
        if let Some(variable) = tagged("[env: ") {
            self.variable = Some(variable.trim_end_matches('=').to_owned());
        } else if let Some(default) = tagged("[default: ") {
            self.default = Some(default.to_owned());
        } else if !line.is_empty() {
            let separator = match line {
                _ if self.meaning.is_empty() => "",
                "Possible values:" => ". ",
                _ if line.starts_with("- ") => "<br>",
                _ => " ",
            };
            self.meaning += separator;
            self.meaning += line;
        }
    }
}

/// Reads the options in clap's long help, except `--help` and `--version`.
fn flags(help: &str) -> Vec<Flag> {
    let mut flags: Vec<Flag> = Vec::new();
    let (mut group, mut is_in_flag) = ("", false);
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        let text = line.trim();
        match line.len() - line.trim_start().len() {
            0 => (group, is_in_flag) = (text.trim_end_matches(':'), false),
            2 | 6 if text.starts_with('-') && !group.starts_with("Example") => {
                is_in_flag = true;
                flags.push(Flag {
                    group: group.to_owned(),
                    usage: text.to_owned(),
                    ..Flag::default()
                });
            }
            10.. if is_in_flag => flags.last_mut().unwrap().add_line(text),
            _ => is_in_flag = false,
        }
    }
    flags.retain(|flag| !flag.usage.contains("--help") && !flag.usage.contains("--version"));
    flags
}

/// The program and its command, such as `agent-sim report`.
fn command(help: &str) -> String {
    let usage = help.lines().find_map(|line| line.strip_prefix("Usage: "));
    let words = usage.unwrap().split(' ');
    let words = words.take_while(|word| word.starts_with(char::is_alphabetic));
    words.collect::<Vec<_>>().join(" ")
}

/// `--scenario` belongs to the rules from a file. The golden help is that of site-attack.
fn scenario_flag() -> Flag {
    let mut command = <FromFile as Scenario>::Rules::augment_args(clap::Command::new("rules"));
    let flags = flags(&command.render_long_help().to_string());
    let flag = flags
        .into_iter()
        .find(|flag| flag.usage.starts_with("--scenario "));
    Flag {
        group: "Vote".to_owned(),
        ..flag.unwrap()
    }
}

/// The commands of a program in alphabetical order, each with its flags.
fn commands(program: &str) -> Vec<(String, Vec<Flag>)> {
    let helps = files(&project_path(program).join("golden"), ".help.txt").unwrap();
    let helps = helps.iter().map(|path| fs::read_to_string(path).unwrap());
    let mut commands: Vec<_> = helps.map(|help| (command(&help), flags(&help))).collect();
    commands.sort_by(|a, b| a.0.cmp(&b.0));
    commands.retain(|(_, flags)| !flags.is_empty());
    let first = &mut commands[0].1;
    if program == "state-service"
        && !first
            .iter()
            .any(|flag| flag.usage.starts_with("--scenario "))
    {
        let vote = first.iter().position(|flag| flag.group == "Vote");
        first.insert(vote.unwrap(), scenario_flag());
    }
    commands
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for program in ["state-service", "notifier", "agent-sim"] {
        let commands = commands(program);
        let shared: Vec<_> = commands[0].1.iter().map(Flag::row).collect();
        for (index, (command, mut flags)) in commands.into_iter().enumerate() {
            flags.retain(|flag| index == 0 || !shared.contains(&flag.row()));
            if flags.is_empty() {
                continue;
            }
            writeln!(page, "\n## {command}").unwrap();
            for group in flags.chunk_by(|a, b| a.group == b.group) {
                if group[0].group != "Options" {
                    writeln!(page, "\n### {}", group[0].group).unwrap();
                }
                page += "\n| flag | variable | default | meaning |\n|---|---|---|---|\n";
                page.extend(group.iter().map(Flag::row));
            }
        }
    }
    page
}

#[test]
fn the_reference_has_the_flags_of_the_programs() {
    let page = page();
    for flag in [
        "--scenario",
        "--votes-for",
        "--mapping",
        "--smtp-url",
        "--profile",
    ] {
        assert!(page.contains(&format!("| `{flag} ")), "{flag}");
    }
    expect_file![project_path("docs/reference/flags.md")].assert_eq(&page);
}

#[test]
fn no_variable_of_a_help_is_lost() {
    let page = page();
    for program in ["state-service", "notifier", "agent-sim"] {
        for path in files(&project_path(program).join("golden"), ".help.txt").unwrap() {
            for rest in fs::read_to_string(path).unwrap().split("[env: ").skip(1) {
                let variable = rest.split(['=', ']']).next().unwrap();
                assert!(page.contains(&format!("| `{variable}` |")), "{variable}");
            }
        }
    }
}
