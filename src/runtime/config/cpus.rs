//! Lists of CPUs in the kernel's notation, such as `2,4-7`.

/// The highest CPU that `sched_setaffinity` can name with the C library's set.
const CPU_MAX: usize = 1023;

/// Parses a list into CPUs, in the order in which they are written. The error states the rule that the text
/// breaks.
pub(crate) fn parse(text: &str) -> Result<Vec<usize>, String> {
    let mut cpus = Vec::new();
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let number = |text: &str| text.trim().parse::<usize>().ok().filter(|cpu| *cpu <= CPU_MAX);
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        let range = number(first).zip(number(last)).filter(|(first, last)| first <= last);
        let (first, last) =
            range.ok_or_else(|| format!("CPUs from 0 to {CPU_MAX}, or rising ranges of them"))?;
        if cpus.iter().any(|cpu| (first..=last).contains(cpu)) {
            return Err("a list that names each CPU once".into());
        }
        cpus.extend(first..=last);
    }
    Ok(cpus)
}

/// Writes CPUs as `parse` reads them, in their order.
pub fn list<'a>(cpus: impl IntoIterator<Item = &'a usize>) -> String {
    let cpus: Vec<usize> = cpus.into_iter().copied().collect();
    let runs = cpus.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    runs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::{list, parse};

    #[test]
    fn lists_keep_their_order_and_name_each_cpu_once() {
        assert_eq!(parse("8, 2-4,"), Ok(vec![8, 2, 3, 4]));
        assert_eq!(list(&[8, 2, 3, 4]), "8,2-4");
        assert_eq!(parse(""), Ok(vec![]));
        for text in ["4-2", "1,0-3", "1024", "-1", "0x3", "1 2"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
