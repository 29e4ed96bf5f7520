//! The twin test: an object's states and incidents are a function of the log and the rules.
//!
//! A random log (`log`) is processed twice (`run`): at once, and with random delays, commits, aborts and restores. Both runs
//! must publish and store the same. `verify` must then confirm the second run, and find a mistake in a copy of it (`audit`).
//! Each stored row must survive an export and an import (`snapshot`). A new feature adds its records to the random log.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use voting::{processor::ScenarioProcessor, scenario::Scenario};

use super::{Random, TestDriver};

mod audit;
mod log;
mod run;
mod snapshot;

/// The fingerprint of [`Twins::with_new_rules`].
const NEW_RULES: u64 = 1;

/// What a random report must say.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'o> {
    pub object_id: &'o str,
    pub agent_id: &'o str,
    pub at_ms: i64,
    pub is_trouble: bool,
}

/// The twin test of one scenario.
pub struct Twins<S: Scenario> {
    /// Has the schemas and the rules, and processes nothing itself.
    driver: TestDriver<S>,
    objects: [&'static str; 3],
    report: fn(&mut Random, Observation<'_>) -> S::Report,
    uses_wall_clock: bool,
    has_probers: bool,
    /// The rules for the second half of the log.
    new_rules: Option<Arc<S>>,
}

/// The seeds that the variable `TWIN_SEEDS` names, such as `2500` or `17..18`. By default, a few.
///
/// # Panics
/// Panics if the variable has another form.
#[must_use]
pub fn seeds() -> Range<u64> {
    let text = std::env::var("TWIN_SEEDS").unwrap_or_else(|_| "10".to_owned());
    let (from, to) = text.split_once("..").unwrap_or(("0", &text));
    from.parse().expect("a seed")..to.parse().expect("a seed")
}

impl<S: Scenario> Twins<S> {
    pub fn new(
        scenario: S,
        objects: [&'static str; 3],
        report: fn(&mut Random, Observation<'_>) -> S::Report,
    ) -> Self {
        let freshness_ms = scenario.freshness_ms();
        let mut driver = TestDriver::new(scenario, 0);
        driver.restart_with(move |processor| {
            processor
                .with_forget_after(Some(freshness_ms / 2))
                .with_calm_for(freshness_ms / 3)
                .without_warnings()
        });
        Self {
            driver,
            objects,
            report,
            uses_wall_clock: false,
            has_probers: false,
            new_rules: None,
        }
    }

    /// Lets the second run judge each record by the time at which it is processed, which the test must notice.
    #[must_use]
    pub fn with_wall_clock(self) -> Self {
        Self {
            uses_wall_clock: true,
            ..self
        }
    }

    /// Lets two agents report at a steady pace from time to time.
    #[must_use]
    pub fn with_probers(self) -> Self {
        Self {
            has_probers: true,
            ..self
        }
    }

    /// Lets both runs restart with these rules in the middle of the log.
    #[must_use]
    pub fn with_new_rules(self, scenario: S) -> Self {
        let new_rules = Some(Arc::new(scenario));
        Self { new_rules, ..self }
    }

    fn processor(&self, rules_id: u64) -> ScenarioProcessor<S> {
        let processor = self.driver.processor().with_rules_id(rules_id);
        match (rules_id, &self.new_rules) {
            (NEW_RULES, Some(scenario)) => processor.with_scenario(Arc::clone(scenario)),
            _ => processor,
        }
    }

    /// Says what is wrong with the history that has this seed.
    pub fn check(&self, seed: u64) -> anyhow::Result<()> {
        let mut random = Random::new(seed);
        let log = self.random_log(&mut random);
        let (first, second) = (self.run(&log, None)?, self.run(&log, Some(&mut random))?);
        let [one, other] = [&first, &second].map(|run| {
            let mut by_key = BTreeMap::<_, Vec<_>>::new();
            for record in run.records.iter().filter(|one| one.topic != run::CHANGELOG) {
                by_key
                    .entry((&record.topic, &record.key))
                    .or_default()
                    .push(record.value.as_deref());
            }
            by_key
        });
        for key in one.keys().chain(other.keys()) {
            let [one, other] =
                [&one, &other].map(|all| all.get(key).map_or(&[][..], Vec::as_slice));
            let same = one.iter().zip(other).take_while(|(a, b)| a == b).count();
            let show = |all: &[Option<&[u8]>]| {
                all.get(same).map(|value| {
                    value.map(|value| {
                        self.decode::<serde_json::Value>(value).map_or_else(
                            |_| value.escape_ascii().to_string(),
                            |json| json.to_string(),
                        )
                    })
                })
            };
            anyhow::ensure!(
                one == other,
                "the twins publish different {}:\n{:?}\n{:?}",
                key.0,
                show(one),
                show(other)
            );
        }
        let mut rows = first.objects.iter().zip(&second.objects);
        anyhow::ensure!(
            first.objects == second.objects,
            "the twins store different rows: {:?}",
            rows.find(|(one, other)| one != other)
                .map(|(one, other)| [one.1, other.1].map(|row| row.escape_ascii().to_string()))
        );
        snapshot::check(
            &*self.driver.processor().scenario,
            &self.driver.schemas.0,
            &second.records,
        )?;
        self.audit(&log, &second.records, &mut random)
    }

    /// Checks all [`seeds`].
    ///
    /// # Panics
    /// Panics at the first seed that fails.
    pub fn assert_equal(&self) {
        for seed in seeds() {
            self.check(seed)
                .unwrap_or_else(|error| panic!("seed {seed}: {error:#}"));
        }
    }

    fn decode<T: serde::de::DeserializeOwned>(&self, value: &[u8]) -> Result<T, String> {
        let (id, datum) = common::avro::wire::split(value).map_err(|e| e.to_string())?;
        let schema = self.driver.schemas.0.known(id).ok_or("an unknown schema")?;
        schema.read(datum).map_err(|e| e.to_string())
    }
}
