//! Object ids that are IP addresses or networks.
//!
//! ```
//! use engine::scenario::address::canonical;
//!
//! assert_eq!(canonical("2001:DB8:0::1"), "2001:db8::1");
//! assert_eq!(canonical("shop.example.com"), "shop.example.com");
//! ```

use std::{borrow::Cow, net::IpAddr};

/// The canonical spelling of an IP address or a network, for example `2001:db8::/32` for `2001:DB8:0::/32`. Other ids
/// stay as they are. Use this function to implement [`Scenario::canonical`](super::Scenario::canonical).
#[must_use]
pub fn canonical(object_id: &str) -> Cow<'_, str> {
    let (address, bits) = match object_id.split_once('/') {
        Some((address, bits)) => (address, Some(bits.parse::<u8>())),
        None => (object_id, None),
    };
    let spelled = match (address.parse::<IpAddr>(), bits) {
        (Ok(address), None) => address.to_string(),
        (Ok(address), Some(Ok(bits))) => format!("{address}/{bits}"),
        _ => return Cow::Borrowed(object_id),
    };
    if spelled == object_id {
        Cow::Borrowed(object_id)
    } else {
        Cow::Owned(spelled)
    }
}

#[cfg(test)]
mod tests {
    use super::canonical;

    #[test]
    fn an_address_has_one_spelling() {
        for (id, expected) in [
            ("192.0.2.0/24", "192.0.2.0/24"),
            ("192.0.2.0/024", "192.0.2.0/24"),
            ("2001:DB8:0:0::/32", "2001:db8::/32"),
            ("2001:db8::0001", "2001:db8::1"),
            ("shop/EU", "shop/EU"),
            ("192.0.2.0/", "192.0.2.0/"),
            ("", ""),
        ] {
            assert_eq!(canonical(id), expected, "{id}");
            assert_eq!(canonical(expected), expected);
        }
    }
}
