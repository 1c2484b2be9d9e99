//! Copies search indexes, by building `FT.CREATE` commands from the output of `FT.INFO`.

use super::live::Live;
use super::resp_client::Reply;
use super::target::Target;
use quorate_control::members::Failure;
use quorate_resp::coordination::search::{LEVEL_3_OPTION, OLDER_DEFINITION_CURE};

/// The arguments of `FT.CREATE`: first the options of the index, and then one clause for each field.
type Clauses<'a> = Vec<Vec<&'a [u8]>>;

/// The default values of Valkey Search for two options that Quorate lacks. Other values are reported as a
/// problem.
const VALKEY_DEFAULTS: [(&str, &str); 2] =
    [("punctuation", ",.<>{}[]\"':;!@#$%^&*()-+=~/\\|?"), ("min_stem_size", "4")];

/// Returns the names of the source's indexes in database 0. Reports a problem for indexes in other databases,
/// or if the list is refused.
pub fn names(live: &mut Live, target: &mut Target) -> Result<Vec<Vec<u8>>, Failure> {
    let has_search = live.at_start.has("module:search");
    // Only Valkey has indexes in other databases.
    if has_search && live.at_start.has("valkey_version") {
        for database in live.sizes()?.into_keys().filter(|database| *database != 0) {
            for name in words(&live.ask_in(database, &[b"FT._LIST"])?) {
                let name = format!("index \"{}\" in database {database}", name.escape_ascii());
                target.problem("not supported: an index outside database 0", name);
            }
        }
    }
    let names = if live.is_chosen(0) { live.ask(&[b"FT._LIST"])? } else { Reply::Null };
    if let Reply::Error(text) = &names
        && (has_search || !text.contains("unknown command"))
    {
        target.problem(text, "the list of indexes".into());
    }
    Ok(words(&names).map(Vec::from).collect())
}

/// Creates the indexes that the target lacks, and reports those that differ.
pub fn copy(live: &mut Live, target: &mut Target) -> Result<(), Failure> {
    for name in names(live, target)?.iter().map(Vec::as_slice) {
        let info = live.ask(&[b"FT.INFO", name])?;
        let (wanted, counts) = (clauses(&info), counts(&info));
        let created = create(live, target, command(name, &wanted, &counts))?;
        let copy = target.ask(0, &[b"FT.INFO", name])?;
        copy_aliases(live, target, name)?;
        let reason = match (&info, &created, &copy) {
            (Reply::Error(text), ..) | (_, Reply::Error(text), Reply::Error(_)) => text,
            (_, Reply::Error(_), _) if !covers(&clauses(&copy), &wanted) => {
                "exists with another definition; drop it, and import again"
            }
            _ if VALKEY_DEFAULTS
                .iter()
                .any(|(name, it)| *info.field(name) != Reply::Null && !info.field(name).is(it)) =>
            {
                "created without PUNCTUATION and MINSTEMSIZE, which are not supported"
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

/// Runs `FT.CREATE` on the target. If the source is a Quorate cluster and the current syntax refuses the
/// definition, retries it under the rules of feature level 3. Below feature level 6, `FT.INFO` does not show
/// that an index has those rules, so the refusal is the only sign.
fn create(live: &Live, target: &mut Target, mut command: Vec<&[u8]>) -> Result<Reply, Failure> {
    let reply = target.ask(0, &command)?;
    let is_older_syntax = matches!(&reply, Reply::Error(text) if text.ends_with(OLDER_DEFINITION_CURE));
    if !(is_older_syntax && live.at_start.has("quorate_version")) {
        return Ok(reply);
    }
    command.insert(2, LEVEL_3_OPTION.as_bytes());
    target.ask(0, &command)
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

/// A placeholder for a list's length in a clause. `command` fills it in. Definitions are compared without the
/// lengths, because servers differ in which defaults they list.
const COUNT: &[u8] = b"\xffcount";

fn words(list: &Reply) -> impl Iterator<Item = &[u8]> {
    list.items().iter().map(Reply::text)
}

/// Converts a reply to `FT.INFO` into the clauses that define the index.
fn clauses(info: &Reply) -> Clauses<'_> {
    let mut options = Vec::from_iter(words(info.field("index_options")));
    for [name, value] in info.field("index_definition").items().as_chunks().0 {
        match name.text() {
            b"key_type" => options.extend([b"ON", value.text()]),
            b"prefixes" if value.items().is_empty() => {}
            b"score_field" if value.is("") => {}
            b"prefixes" => options.extend([b"PREFIX", COUNT].into_iter().chain(words(value))),
            b"indexes_all" => {}
            other => options.extend([other.strip_prefix(b"default_").unwrap_or(other), value.text()]),
        }
    }
    options.extend(info.field("with_offsets").is("0").then_some(&b"NOOFFSETS"[..]));
    if let Some(list) = stopwords(info) {
        options.extend([b"STOPWORDS", COUNT].into_iter().chain(words(list)));
    }
    [options].into_iter().chain(info.field("attributes").items().iter().map(field)).collect()
}

fn stopwords(info: &Reply) -> Option<&Reply> {
    ["stopwords_list", "stop_words"]
        .map(|name| info.field(name))
        .into_iter()
        .find(|it| matches!(it, Reply::List(_)))
}

/// Converts the options of a vector field, which Valkey lists as a nested reply.
fn vector_options(index: &Reply) -> Vec<&[u8]> {
    let algorithm = index.field("algorithm");
    let mut clause = vec![algorithm.field("name").text(), COUNT];
    let options = [
        ("TYPE", index.field("data_type")),
        ("dim", index.field("dimensions")),
        ("distance_metric", index.field("distance_metric")),
        ("M", algorithm.field("m")),
        ("ef_construction", algorithm.field("ef_construction")),
        ("ef_runtime", algorithm.field("ef_runtime")),
    ];
    for (name, value) in options.into_iter().filter(|(_, value)| **value != Reply::Null) {
        clause.extend([name.as_bytes(), value.text()]);
    }
    clause
}

/// Converts one attribute of `FT.INFO` into its `SCHEMA` clause.
fn field(info: &Reply) -> Vec<&[u8]> {
    let (mut items, mut clause) = (info.items().iter().peekable(), Vec::new());
    while let Some(word) = items.next().map(Reply::text) {
        let flag: Option<&[u8]> = match word {
            b"CASESENSITIVE" => Some(word),
            b"NO_STEM" => Some(b"NOSTEM"),
            b"WITH_SUFFIX_TRIE" => Some(b"WITHSUFFIXTRIE"),
            _ => None,
        };
        if flag.is_some() {
            // Valkey lists these flags with 0 or 1.
            let value = items.next_if(|it| it.is("0") || it.is("1"));
            clause.extend(flag.filter(|_| value.is_none_or(|it| it.is("1"))));
            continue;
        }
        let mut value = || items.next().map_or(&[][..], Reply::text);
        match word {
            b"user_indexed_memory" | b"size" => _ = value(),
            b"index" => clause.extend(items.next().into_iter().flat_map(vector_options)),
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
    let prefixes = Some(info.field("index_definition").field("prefixes")).filter(|it| !it.items().is_empty());
    let lists = prefixes.into_iter().chain(stopwords(info)).map(|it| it.items().len());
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

/// Whether each `found` clause has every word of the corresponding `wanted` clause.
fn covers(found: &Clauses<'_>, wanted: &Clauses<'_>) -> bool {
    // Redis adds UNF where it makes no difference.
    let has = |clause: &[&[u8]], word: &[u8]| word == b"UNF" || clause.contains(&word);
    found.len() == wanted.len()
        && found.iter().zip(wanted).all(|(found, wanted)| wanted.iter().all(|word| has(found, word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Brackets enclose a list, and `_` is the empty string.
    fn list(words: &mut std::str::SplitWhitespace<'_>) -> Reply {
        let item = || match words.next()? {
            "]" => None,
            "[" => Some(list(words)),
            "_" => Some(Reply::Text(Vec::new())),
            word => Some(Reply::Text(word.into())),
        };
        Reply::List(std::iter::from_fn(item).collect())
    }

    fn create(info: &str) -> String {
        let info = list(&mut info.split_whitespace());
        String::from_utf8(command(b"i", &clauses(&info), &counts(&info)).join(&b' ')).unwrap()
    }

    #[test]
    fn the_description_of_valkey_search_gives_the_same_index() {
        let info = "index_definition [ key_type HASH prefixes [ doc: ] default_score 1 score_field _ ] attributes [
            [ identifier size attribute index user_indexed_memory 9 type NUMERIC size 3 ]
            [ identifier a attribute a type TAG SEPARATOR , CASESENSITIVE 0 size 1 ]
            [ identifier b attribute b type TAG SEPARATOR | CASESENSITIVE 1 size 1 ]
            [ identifier c attribute c type TAG SEPARATOR | CASESENSITIVE size 1 ]
            [ identifier t attribute t type TEXT WITH_SUFFIX_TRIE 0 NO_STEM 1 WEIGHT 1 ]
            [ identifier v attribute v type VECTOR index [ capacity 9 dimensions 4 distance_metric L2 size 0 data_type FLOAT32
              algorithm [ name HNSW m 8 ef_construction 99 ef_runtime 7 ] ] ] ]
            stop_words [ the ] with_offsets 0";
        let expected = "FT.CREATE i ON HASH PREFIX 1 doc: score 1 NOOFFSETS STOPWORDS 1 the SCHEMA size AS index NUMERIC \
            a AS a TAG SEPARATOR , b AS b TAG SEPARATOR | CASESENSITIVE c AS c TAG SEPARATOR | CASESENSITIVE t AS t TEXT NOSTEM WEIGHT 1 \
            v AS v VECTOR HNSW 12 TYPE FLOAT32 dim 4 distance_metric L2 M 8 ef_construction 99 ef_runtime 7";
        assert_eq!(create(info), expected);
        let flat = "index_definition [ key_type JSON prefixes [ ] ] attributes [ [ identifier $.v attribute v type VECTOR
            index [ dimensions 2 distance_metric IP data_type FLOAT32 algorithm [ name FLAT block_size 1024 ] ] ] ]";
        assert_eq!(
            create(flat),
            "FT.CREATE i ON JSON SCHEMA $.v AS v VECTOR FLAT 6 TYPE FLOAT32 dim 2 distance_metric IP"
        );
    }
}
