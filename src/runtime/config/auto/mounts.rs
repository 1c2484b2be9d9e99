//! Parses the table of mounts in `/proc/self/mountinfo`; see proc(5).

/// A line of `/proc/self/mountinfo`.
pub struct Mount {
    /// The device's number, such as `254:0`.
    pub device: String,
    /// The directory of the file system that is visible at `point`.
    pub subtree: String,
    /// Where it is mounted.
    pub point: String,
    /// The type of the file system.
    pub file_system: String,
    /// The device's path, or another name.
    pub source: String,
    /// The options of the mount and of the file system.
    pub options: Vec<String>,
}

/// The mounts in a table, oldest first. It skips lines of another form.
pub fn parse(table: &str) -> Vec<Mount> {
    let mount = |line: &str| {
        let (own, shared) = line.split_once(" - ")?;
        let (own, shared): (Vec<_>, Vec<_>) = (own.split(' ').collect(), shared.split(' ').collect());
        (5 < own.len() && 2 < shared.len()).then(|| Mount {
            device: own[2].to_owned(),
            subtree: unescape(own[3]),
            point: unescape(own[4]),
            file_system: shared[0].to_owned(),
            source: unescape(shared[1]),
            options: own[5].split(',').chain(shared[2].split(',')).map(str::to_owned).collect(),
        })
    };
    table.lines().filter_map(mount).collect()
}

/// Undoes the kernel's octal escapes, which cover only these four characters.
fn unescape(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}
