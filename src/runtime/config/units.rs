//! Parses durations like `150ms`, sizes like `64MiB`, integers and booleans, as people type them.

use super::error::Invalid;
use std::time::Duration;

const DURATIONS: [(&str, u64); 6] = [
    ("h", 3_600_000_000_000),
    ("min", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("ns", 1),
];
const SIZES: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// Reads `150ms`, `1.5s`, `5m`, `1m30s`. A bare number is refused (except 0): its unit would be a guess.
pub fn parse_duration(text: &str) -> Option<Duration> {
    duration(text).ok()
}

/// Reads `64MiB`, `2Gi`, `1GB`, `512mb`, `4096` (bytes).
pub fn parse_size(text: &str) -> Option<u64> {
    size(text).ok()
}

/// [`parse_duration`] with the reason for a refusal.
pub(crate) fn duration(text: &str) -> Result<Duration, Invalid> {
    const FORM: &str = "write a duration like 150ms, 5s or 1m30s";
    let (mut rest, mut nanos, mut previous) = (text.trim(), 0_u64, u64::MAX);
    loop {
        let (number, tail) = Number::take(rest, FORM)?;
        let (unit, tail) = tail.split_at(tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len()));
        let scale = match duration_scale(unit) {
            Some(scale) if scale < previous => scale,
            Some(_) => return Err(Invalid::new("its units are not in descending order", FORM)),
            None if !unit.is_empty() => {
                let cause = format!("`{unit}` is not a unit of time");
                return Err(Invalid::new(cause, "use ns, us, ms, s, m, h or d"));
            }
            None if !tail.is_empty() => return Err(Invalid::new("it is not a duration", FORM)),
            None if number.is_zero() => 1,
            None => {
                let cure = format!("add one, as in {0}ms or {0}s", number.text);
                return Err(Invalid::new(format!("{} has no unit", number.text), cure));
            }
        };
        let sum = number.times(scale).and_then(|part| nanos.checked_add(part));
        nanos = sum.ok_or_else(|| Invalid::new("it is too long", FORM))?;
        (rest, previous) = (tail.trim_start(), scale);
        if rest.is_empty() {
            return Ok(Duration::from_nanos(nanos));
        }
    }
}

/// Parses a duration, for flags where a bare number means seconds.
pub fn duration_or_seconds(text: &str) -> Result<Duration, Invalid> {
    match Number::take(text.trim(), "") {
        Ok((number, "")) => duration(&format!("{}s", number.text)),
        _ => duration(text),
    }
}

/// [`duration_or_seconds`] in whole seconds, rounded up.
pub fn seconds(text: &str) -> Result<u64, Invalid> {
    duration_or_seconds(text).map(|time| time.as_secs() + u64::from(0 < time.subsec_nanos()))
}

/// [`parse_size`] with the reason for a refusal.
pub fn size(text: &str) -> Result<u64, Invalid> {
    const FORM: &str = "write a size like 4096, 64MiB or 1GB";
    let (number, unit) = Number::take(text.trim(), FORM)?;
    let lower = unit.to_ascii_lowercase();
    let unknown = || {
        let cure = "use B, KiB, MiB, GiB, TiB (powers of 1024) or kB, MB, GB, TB (powers of 1000)";
        Invalid::new(format!("`{unit}` is not a unit of size"), cure)
    };
    let scale = if ["", "b", "byte", "bytes"].contains(&lower.as_str()) {
        1
    } else {
        let place = ["k", "m", "g", "t"].iter().position(|p| lower.starts_with(p)).ok_or_else(unknown)?;
        let (binary, decimal) = (1024_u64.pow(place as u32 + 1), 1000_u64.pow(place as u32 + 1));
        match &lower[1..] {
            "i" | "ib" => binary,
            // The spelling of redis.conf keeps the meaning that it has there.
            "b" if unit == lower => binary,
            "b" if unit.ends_with('B') => decimal,
            // `M` is 10^6 to Redis and Kubernetes but 2^20 to systemd and Docker. `Mb` may mean bits.
            "" | "b" => {
                let (text, prefix) = (number.text, unit[..1].to_ascii_uppercase());
                let cure =
                    format!("write {text}{prefix}iB (powers of 1024) or {text}{prefix}B (powers of 1000)");
                return Err(Invalid::new(format!("the unit `{unit}` is ambiguous"), cure));
            }
            _ => return Err(unknown()),
        }
    };
    number.times(scale).ok_or_else(|| Invalid::new("it is too large", FORM))
}

/// Reads `10000` or `10_000`.
pub fn integer(text: &str) -> Result<u64, Invalid> {
    const FORM: &str = "write digits only, like 10000";
    match Number::take(text.trim(), FORM)? {
        (number, "") if !number.text.contains('.') => Ok(number.whole),
        _ => Err(Invalid::new("it is not a whole number", FORM)),
    }
}

/// Reads `true` and `false`, and the words that redis.conf and environment variables use for them, in any case.
pub fn boolean(text: &str) -> Result<bool, Invalid> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(Invalid::new("it is not a boolean", "write true or false")),
    }
}

fn duration_scale(unit: &str) -> Option<u64> {
    const SECOND: u64 = 1_000_000_000;
    // Several tools read a capital `M` as months.
    if unit == "M" {
        return None;
    }
    Some(match unit.to_lowercase().as_str() {
        "ns" | "nsec" | "nanosecond" | "nanoseconds" => 1,
        "us" | "\u{b5}s" | "\u{3bc}s" | "usec" | "microsecond" | "microseconds" => 1_000,
        "ms" | "msec" | "millisecond" | "milliseconds" => 1_000_000,
        "s" | "sec" | "secs" | "second" | "seconds" => SECOND,
        "m" | "min" | "mins" | "minute" | "minutes" => 60 * SECOND,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600 * SECOND,
        "d" | "day" | "days" => 86_400 * SECOND,
        _ => return None,
    })
}

/// Formats a duration in its shortest exact form.
pub fn show_duration(duration: Duration) -> String {
    let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    let (unit, scale) =
        DURATIONS.into_iter().find(|(_, s)| nanos.is_multiple_of(*s)).expect("ns divides all");
    if nanos == 0 { "0s".into() } else { format!("{}{unit}", nanos / scale) }
}

/// Formats a size in its shortest exact form, in binary units.
pub fn show_size(bytes: u64) -> String {
    let (unit, scale) = SIZES.iter().find(|(_, s)| bytes.is_multiple_of(*s)).unwrap_or(&("B", 1));
    if bytes == 0 { "0B".into() } else { format!("{}{unit}", bytes / scale) }
}

/// A decimal number with at most nine digits after the point, so that the arithmetic is exact.
struct Number<'a> {
    text: &'a str,
    whole: u64,
    billionths: u64,
}

impl<'a> Number<'a> {
    /// Splits the number off the start of `text`. `form` is the advice in the error if the text does not
    /// start with a number.
    fn take(text: &'a str, form: &str) -> Result<(Number<'a>, &'a str), Invalid> {
        let refuse = |cause: &str| Invalid::new(cause, form);
        let text = text.strip_prefix('+').unwrap_or(text);
        let end = text.find(|c: char| !c.is_ascii_digit() && !"._,".contains(c)).unwrap_or(text.len());
        let (number, rest) = text.split_at(end);
        if !number.contains(|c: char| c.is_ascii_digit()) {
            return Err(refuse(match text.chars().next() {
                None => "it is empty",
                Some('-') => "it is negative",
                Some(_) => "a number is missing",
            }));
        }
        if number.contains(',') {
            let cure = "use a point for decimals, and no separator for thousands";
            return Err(Invalid::new("a comma in a number is ambiguous", cure));
        }
        let digits = number.replace('_', "");
        let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, "0"));
        if !(1..=9).contains(&fraction.len()) || fraction.contains('.') {
            return Err(refuse("a decimal point must be followed by 1 to 9 digits"));
        }
        let whole = format!("0{whole}").parse().map_err(|_| refuse("it is too large"))?;
        let billionths = format!("{fraction:0<9}").parse().expect("nine digits");
        Ok((Number { text: number, whole, billionths }, rest.trim_start()))
    }

    fn is_zero(&self) -> bool {
        self.whole == 0 && self.billionths == 0
    }

    fn times(&self, scale: u64) -> Option<u64> {
        let part = u128::from(self.billionths) * u128::from(scale) / 1_000_000_000;
        self.whole.checked_mul(scale)?.checked_add(u64::try_from(part).ok()?)
    }
}

/// Parses a whole percentage, with or without the percent sign.
pub fn percent(text: &str) -> Result<u8, &'static str> {
    text.trim()
        .trim_end_matches('%')
        .trim_end()
        .parse()
        .ok()
        .filter(|it| *it <= 100)
        .ok_or("it must be a whole number from 0 to 100, like 90 or 90%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_exactly_and_written_back() {
        for (text, nanos) in [
            ("150ms", 150_000_000),
            ("1.5s", 1_500_000_000),
            ("2min", 120_000_000_000),
            ("0", 0),
            ("7us", 7_000),
            ("7\u{b5}s", 7_000),
            ("5m", 300_000_000_000),
            ("1m30s", 90_000_000_000),
            ("1h 0m 1.5s", 3_601_500_000_000),
            (" 1 Hour\r", 3_600_000_000_000),
            ("1d", 86_400_000_000_000),
            (".5S", 500_000_000),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_nanos(nanos)), "{text}");
        }
        for bad in ["", "ms", "150", "-1s", "1.s", "1 week", "1e3s", "99999999999999h"] {
            assert_eq!(parse_duration(bad), None, "{bad}");
        }
        for text in ["150ms", "2s", "1min", "0s", "1501us"] {
            assert_eq!(show_duration(parse_duration(text).unwrap()), text);
        }
    }

    #[test]
    fn sizes_are_read_exactly_and_written_back() {
        for (text, bytes) in [
            ("64MiB", 64 << 20),
            ("4096", 4096),
            ("1 GB", 1_000_000_000),
            ("0.5KiB", 512),
            ("12B", 12),
            ("2Gi", 2 << 30),
            ("1TiB", 1 << 40),
            ("64mib", 64 << 20),
            ("512mb", 512 << 20),
            ("512MB", 512_000_000),
            ("1kB", 1_000),
            ("2TB", 2_000_000_000_000),
            ("1_024", 1024),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for bad in ["", "MiB", "64\u{e9}", "1.2.3MB", "18446744073709551616"] {
            assert_eq!(parse_size(bad), None, "{bad}");
        }
        for text in ["64MiB", "4KiB", "1GiB", "1TiB", "1000B", "0B"] {
            assert_eq!(show_size(parse_size(text).unwrap()), text);
        }
    }

    #[test]
    fn a_refusal_names_the_real_cause() {
        for (refusal, part) in [
            (duration("150").err(), "150 has no unit; add one, as in 150ms or 150s"),
            (duration("1m30").err(), "30 has no unit"),
            (duration("5M").err(), "`M` is not a unit of time"),
            (duration("30s1m").err(), "descending order"),
            (duration("1,5s").err(), "comma"),
            (duration("-1s").err(), "negative"),
            (duration("00:30").err(), "not a duration"),
            (size("512M").err(), "`M` is ambiguous; write 512MiB (powers of 1024) or 512MB"),
            (size("1Gb").err(), "`Gb` is ambiguous"),
            (size("50%").err(), "`%` is not a unit of size"),
            (size("99999999TiB").err(), "too large"),
            (integer("10k").err(), "not a whole number"),
            (integer("1.5").err(), "not a whole number"),
            (boolean("maybe").err(), "true or false"),
        ] {
            let text = refusal.expect(part).to_string();
            assert!(text.contains(part), "{text} lacks {part}");
        }
    }

    #[test]
    fn some_flags_take_a_bare_number_as_seconds() {
        assert_eq!(["90", "1m30s", "0.5"].map(seconds), [Ok(90), Ok(90), Ok(1)]);
        assert!(seconds("1m30").is_err());
    }

    #[test]
    fn integers_and_booleans_are_read_in_their_usual_spellings() {
        assert_eq!(["10_000", " 10000 ", "+10000"].map(integer), [Ok(10_000), Ok(10_000), Ok(10_000)]);
        assert!(["TRUE", "yes", "On", "1"].into_iter().all(|text| boolean(text) == Ok(true)));
        assert!(["False", "no", "OFF", "0"].into_iter().all(|text| boolean(text) == Ok(false)));
    }
}
