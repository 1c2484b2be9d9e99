//! Makes `FT.CREATE` of what `FT.INFO` says.

use super::link::Reply;
use super::live::Live;
use super::target::Target;
use quorate_node::control::members::Failure;

/// The options of an index, and then each field.
type Clauses<'a> = Vec<Vec<&'a [u8]>>;

/// Creates the indexes that the target lacks, and reports those that differ.
pub fn copy(live: &mut Live, target: &mut Target) -> Result<(), Failure> {
    let names = if live.is_chosen(0) { live.ask(&[b"FT._LIST"])? } else { Reply::Null };
    if let Reply::Error(text) = &names
        && !text.contains("unknown command")
    {
        target.problem(text, "the list of indexes".into());
    }
    for name in names.items().iter().map(Reply::text) {
        let info = live.ask(&[b"FT.INFO", name])?;
        let (wanted, counts) = (clauses(&info), counts(&info));
        let created = target.ask(0, &command(name, &wanted, &counts))?;
        let copy = target.ask(0, &[b"FT.INFO", name])?;
        copy_aliases(live, target, name)?;
        let reason = match (&info, &created, &copy) {
            (Reply::Error(text), ..) | (_, Reply::Error(text), Reply::Error(_)) => text,
            (_, Reply::Error(_), _) if !covers(&clauses(&copy), &wanted) => {
                "exists with another definition; drop it, and import again"
            }
            _ if copy.field("num_docs").number::<f64>() < info.field("num_docs").number() => {
                "has fewer documents; FT.INFO shows why"
            }
            _ => {
                target.report.indexes += 1;
                continue;
            }
        };
        target.problem(reason, format!("index \"{}\"", name.escape_ascii()));
    }
    Ok(())
}

fn copy_aliases(live: &mut Live, target: &mut Target, index: &[u8]) -> Result<(), Failure> {
    let aliases = live.ask(&[b"FT.ALIASLIST", index])?;
    let name = || format!("the aliases of the index \"{}\"", index.escape_ascii());
    match &aliases {
        Reply::Error(text) if text.contains("unknown command") => target
            .report
            .notes
            .push(format!("the source cannot list {}; if there are any, add them with FT.ALIASADD", name())),
        Reply::Error(text) => target.problem(text, name()),
        _ => {}
    }
    for alias in words(&aliases) {
        if let Reply::Error(text) = target.ask(0, &[b"FT.ALIASUPDATE", alias, index])? {
            target.problem(&text, format!("alias \"{}\"", alias.escape_ascii()));
        }
    }
    Ok(())
}

/// Stands for the length of a list, which depends on the defaults that a server shows.
const COUNT: &[u8] = b"\xffcount";

fn words(list: &Reply) -> impl Iterator<Item = &[u8]> {
    list.items().iter().map(Reply::text)
}

fn clauses(info: &Reply) -> Clauses<'_> {
    let mut options = Vec::from_iter(words(info.field("index_options")));
    for [name, value] in info.field("index_definition").items().as_chunks().0 {
        match name.text() {
            b"key_type" => options.extend([b"ON", value.text()]),
            b"prefixes" => options.extend([b"PREFIX", COUNT].into_iter().chain(words(value))),
            b"indexes_all" => {}
            other => options.extend([other.strip_prefix(b"default_").unwrap_or(other), value.text()]),
        }
    }
    if let list @ Reply::List(_) = info.field("stopwords_list") {
        options.extend([b"STOPWORDS", COUNT].into_iter().chain(words(list)));
    }
    [options].into_iter().chain(info.field("attributes").items().iter().map(field)).collect()
}

fn field(info: &Reply) -> Vec<&[u8]> {
    let (mut words, mut clause) = (words(info), Vec::new());
    while let Some(word) = words.next() {
        let mut value = || words.next().unwrap_or_default();
        match word {
            b"identifier" | b"type" | b"coord_system" => clause.push(value()),
            b"attribute" => clause.extend([b"AS", value()]),
            b"algorithm" => clause.extend([value(), COUNT]),
            b"data_type" => clause.extend([b"TYPE", value()]),
            b"SEPARATOR" => {
                clause.extend(Some([word, value()]).filter(|it| !it[1].is_empty()).into_iter().flatten())
            }
            _ => clause.push(word),
        }
    }
    clause
}

/// The value of each `COUNT`, in order.
fn counts(info: &Reply) -> Vec<String> {
    let lists = [info.field("index_definition").field("prefixes"), info.field("stopwords_list")];
    let lists = lists.into_iter().filter(|it| matches!(it, Reply::List(_))).map(|it| it.items().len());
    let vectors = info.field("attributes").items().iter().filter_map(|it| {
        field(it).into_iter().filter(|word| word != b"INDEXMISSING").rev().position(|word| word == COUNT)
    });
    lists.chain(vectors).map(|count| count.to_string()).collect()
}

fn command<'a>(name: &'a [u8], clauses: &Clauses<'a>, counts: &'a [String]) -> Vec<&'a [u8]> {
    let mut words = [&[b"FT.CREATE", name], &clauses[0][..], &[b"SCHEMA"], &clauses[1..].concat()].concat();
    words
        .iter_mut()
        .filter(|word| **word == COUNT)
        .zip(counts)
        .for_each(|(word, count)| *word = count.as_bytes());
    words
}

fn covers(found: &Clauses<'_>, wanted: &Clauses<'_>) -> bool {
    // Redis adds UNF where it makes no difference.
    let has = |clause: &[&[u8]], word: &[u8]| word == b"UNF" || clause.contains(&word);
    found.len() == wanted.len()
        && found.iter().zip(wanted).all(|(found, wanted)| wanted.iter().all(|word| has(found, word)))
}
