//! A number that can differ from site to site, written as `100,shop.example.com:1800`.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Deserializer, de::Error as _};

/// Maximum number of sites with a number of their own. Each line is compared with all of them.
pub const MAX_OWN_LEVELS: usize = 50;

/// A number for each site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PerSite<T> {
    /// For the sites that are not listed.
    pub others: T,
    /// The sites that have a number of their own.
    pub sites: Vec<(String, T)>,
}

impl<T: Copy + Ord> PerSite<T> {
    /// The same number for all sites.
    pub fn all(number: T) -> Self {
        Self {
            others: number,
            sites: Vec::new(),
        }
    }

    /// The number for this site.
    pub fn of(&self, site: &str) -> T {
        let own = self
            .sites
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(site));
        own.map_or(self.others, |(_, number)| *number)
    }

    /// All numbers, including the one for other sites.
    pub fn numbers(&self) -> impl Iterator<Item = T> {
        self.sites
            .iter()
            .map(|(_, number)| *number)
            .chain([self.others])
    }

    pub(crate) fn lowest(&self) -> T {
        self.numbers().fold(self.others, T::min)
    }

    /// Changes each number.
    pub fn map(&self, change: impl Fn(T) -> T) -> Self {
        let sites = self
            .sites
            .iter()
            .map(|(name, number)| (name.clone(), change(*number)));
        Self {
            others: change(self.others),
            sites: sites.collect(),
        }
    }
}

impl<T: FromStr<Err: fmt::Display>> FromStr for PerSite<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const EXAMPLE: &str =
            "write a number, and then any sites with their own, as in 100,shop.example.com:1800";
        let number = |text: &str| {
            text.trim()
                .parse()
                .map_err(|error| format!("{error}: {EXAMPLE}"))
        };
        let mut parts = text.split(',');
        let others = number(parts.next().unwrap_or_default())?;
        let mut sites = Vec::new();
        for part in parts {
            let (site, own) = part.rsplit_once(':').ok_or(EXAMPLE)?;
            if site.contains('*') {
                return Err(format!("{site:?} is a pattern: name each site"));
            }
            sites.push((site.trim().to_owned(), number(own)?));
        }
        if sites.len() > MAX_OWN_LEVELS {
            return Err(format!(
                "at most {MAX_OWN_LEVELS} sites can have a number of their own"
            ));
        }
        Ok(Self { others, sites })
    }
}

impl<T: fmt::Display> fmt::Display for PerSite<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.others)?;
        self.sites
            .iter()
            .try_for_each(|(site, number)| write!(f, ",{site}:{number}"))
    }
}

impl<'de, T: FromStr<Err: fmt::Display>> Deserialize<'de> for PerSite<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

#[test]
fn a_site_has_its_own_number_or_that_of_the_others() {
    let text = "100,shop.example.com:1800,[::1]:50";
    let levels: PerSite<u32> = text.parse().unwrap();
    assert_eq!(
        ["Shop.example.com", "[::1]", "blog"].map(|site| levels.of(site)),
        [1800, 50, 100]
    );
    assert_eq!((levels.lowest(), levels.to_string()), (50, text.to_owned()));
    for wrong in [
        "",
        "shop:7",
        "7,8",
        "7,shop:",
        "7,*.example.com:8",
        &format!("7{}", ",a:1".repeat(51)),
    ] {
        assert!(wrong.parse::<PerSite<u32>>().is_err(), "{wrong}");
    }
}
