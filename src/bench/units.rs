//! Formats numbers and durations for reports.

/// Formats microseconds in a suitable unit.
pub(crate) fn duration(us: f64) -> String {
    match us {
        us if us < 1_000.0 => format!("{us:.0} us"),
        us if us < 1_000_000.0 => format!("{:.2} ms", us / 1e3),
        us => format!("{:.2} s", us / 1e6),
    }
}

/// Formats a whole number with thousands separators.
pub fn grouped(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if 0 < index && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// By how many percent `value` is above `base`; 0 if there is no base.
pub(crate) fn percent_change(value: f64, base: f64) -> f64 {
    if 0.0 < base { (value / base - 1.0) * 100.0 } else { 0.0 }
}
