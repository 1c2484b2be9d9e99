//! The sequential specification that a history is checked against: each operation's effect on a key, and its
//! required reply.
//!
//! One state machine implements all verbs, with the semantics of Redis. A [`Model`] selects the allowed verbs
//! and how an absent key reads. [`Machine::compile`] turns operations into [`Step`]s once, and the search
//! then calls [`Machine::step`] millions of times.

use super::event::{Literal, Operation, Verb};
use super::states::{Field, State, States};
use std::sync::Arc;

/// A data type, which determines the operations that a history may contain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Model {
    /// read, write, cas, delete; an absent key reads as nil
    Register,
    /// read, write, cas, delete, add; an absent key reads as nil or 0
    Counter,
    /// read, write, cas, delete, append; an absent key reads as nil or the empty string
    Text,
    /// hget, hset, hdel, hincrby, hgetall, delete
    Hash,
    /// all operations on any key, as in Redis; an absent key reads as nil
    Any,
}

impl Model {
    const NARROW: [Model; 4] = [Model::Register, Model::Counter, Model::Text, Model::Hash];

    /// The narrowest model that has the verbs of all these operations.
    pub(crate) fn guess(operations: &[Operation]) -> Model {
        let all = |model: &Model| operations.iter().all(|o| model.has(o.verb));
        Model::NARROW.into_iter().find(all).unwrap_or(Model::Any)
    }
    /// Whether the model has this verb.
    pub(crate) fn has(self, verb: Verb) -> bool {
        match verb {
            Verb::Delete => true,
            Verb::Read | Verb::Write | Verb::CompareAndSet => self != Model::Hash,
            Verb::Append => matches!(self, Model::Text | Model::Any),
            Verb::Add => matches!(self, Model::Counter | Model::Any),
            Verb::FieldRead | Verb::FieldWrite | Verb::FieldDelete | Verb::FieldAdd | Verb::FieldsRead => {
                matches!(self, Model::Hash | Model::Any)
            }
        }
    }
    /// Its name on the command line and in files.
    pub fn name(self) -> &'static str {
        match self {
            Model::Register => "register",
            Model::Counter => "counter",
            Model::Text => "text",
            Model::Hash => "hash",
            Model::Any => "any",
        }
    }
    /// Parses a model's name.
    pub fn parse(name: &str) -> Option<Model> {
        Model::NARROW.into_iter().chain([Model::Any]).find(|model| model.name() == name)
    }
}

/// Why an operation cannot be checked against the specification.
#[derive(thiserror::Error, PartialEq, Eq, Debug)]
pub enum InvalidOperation {
    /// The model has no such verb.
    #[error("line {line}: the model {model} has no {verb} operation; choose another --model, or omit the option", model = model.name(), verb = verb.name())]
    Verb {
        /// The operation's line in the file.
        line: u64,
        /// The model being checked.
        model: Model,
        /// The operation that the model lacks.
        verb: Verb,
    },
    /// An argument or a result of the wrong type.
    #[error("line {line}: {what} of {verb} must be {must}, not {has}", verb = verb.name())]
    Type {
        /// The operation's line in the file.
        line: u64,
        /// Argument or result.
        what: &'static str,
        /// The kind of operation.
        verb: Verb,
        /// The expected type.
        must: &'static str,
        /// What was found instead.
        has: String,
    },
}

/// A compiled operation, with its arguments and reply as numbers. Equal steps have equal effects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// A read that returns this state.
    Read(State),
    /// A write that leaves this state.
    Write(State),
    /// Replaces `from` with `to`, and returns whether it did.
    CompareAndSet {
        /// The state that the comparison expects.
        from: State,
        /// The state that is written if the comparison succeeds.
        to: State,
        /// The reply, if known.
        done: Option<bool>,
    },
    /// Appends the string and returns the length.
    Append(Arc<str>, Option<u64>),
    /// Adds the number and returns the sum.
    Add(i64, Option<i64>),
    /// Deletes the key and returns whether it existed.
    Delete(Option<bool>),
    /// Returns the field's value.
    FieldRead(Field, State),
    /// Sets the field and returns whether it is new.
    FieldWrite(Field, State, Option<bool>),
    /// Deletes the field and returns whether it existed.
    FieldDelete(Field, Option<bool>),
    /// Adds the number to the field and returns the sum.
    FieldAdd(Field, i64, Option<i64>),
    /// Returns all fields.
    FieldsRead(State),
}

impl Step {
    /// Whether the step changes no state in which it is possible.
    pub(crate) fn is_pure(&self) -> bool {
        match self {
            Step::Read(_) | Step::FieldRead(..) | Step::FieldsRead(_) => true,
            Step::CompareAndSet { done, .. } => *done == Some(false),
            Step::Delete(existed) | Step::FieldDelete(_, existed) => *existed == Some(false),
            _ => false,
        }
    }
}

/// The specification of one key, with the states encountered so far.
#[derive(Debug)]
pub struct Machine {
    /// The states encountered so far.
    pub states: States,
    /// The value other than nil that an absent key may read as.
    also_absent: Option<State>,
}

impl Machine {
    /// A machine for a key of that model.
    pub(crate) fn new(model: Model) -> Machine {
        let mut states = States::default();
        let also_absent = match model {
            Model::Counter => Some(states.integer(0)),
            Model::Text => Some(states.text("")),
            Model::Register | Model::Hash | Model::Any => None,
        };
        Machine { states, also_absent }
    }

    /// Compiles an operation. `None` if it carries no information (a read with an unknown reply).
    pub(crate) fn compile(&mut self, operation: &Operation) -> Result<Option<Step>, InvalidOperation> {
        let arg = |index: usize| &operation.args[index];
        // An operation without an end got no reply, whatever the file says.
        let result = operation.result.as_ref().filter(|_| operation.end.is_some());
        let flag = || result.map(|r| flag(operation, r)).transpose();
        let number = || result.map(|r| integer(operation, "the result", r)).transpose();
        Ok(Some(match operation.verb {
            Verb::Read => match result {
                Some(result) => Step::Read(self.states.literal(result)),
                None => return Ok(None),
            },
            Verb::Write => Step::Write(self.states.literal(arg(0))),
            Verb::CompareAndSet => {
                let (from, to) = (self.states.literal(arg(0)), self.states.literal(arg(1)));
                Step::CompareAndSet { from, to, done: flag()? }
            }
            Verb::Append => {
                let length = number()?.map(|length| u64::try_from(length).unwrap_or(u64::MAX));
                Step::Append(text(operation, arg(0))?, length)
            }
            Verb::Add => Step::Add(integer(operation, "the argument", arg(0))?, number()?),
            Verb::Delete => Step::Delete(flag()?),
            Verb::FieldRead => {
                let field = self.field(operation)?;
                match result {
                    Some(result) => Step::FieldRead(field, self.states.literal(result)),
                    None => return Ok(None),
                }
            }
            Verb::FieldWrite => {
                Step::FieldWrite(self.field(operation)?, self.states.literal(arg(1)), flag()?)
            }
            Verb::FieldDelete => Step::FieldDelete(self.field(operation)?, flag()?),
            Verb::FieldAdd => {
                let by = integer(operation, "the second argument", arg(1))?;
                Step::FieldAdd(self.field(operation)?, by, number()?)
            }
            Verb::FieldsRead => match result {
                Some(result) => Step::FieldsRead(self.states.literal(result)),
                None => return Ok(None),
            },
        }))
    }

    fn field(&mut self, operation: &Operation) -> Result<Field, InvalidOperation> {
        let name = text(operation, &operation.args[0])?;
        Ok(self.states.field(&name))
    }

    /// The state after the step, or `None` if the step's reply is impossible in `state`.
    pub(crate) fn step(&mut self, state: State, step: &Step) -> Option<State> {
        match step {
            Step::Read(value) => self.reads_as(state, *value).then_some(state),
            Step::Write(value) => Some(*value),
            Step::CompareAndSet { from, to, done } => {
                let fits = self.reads_as(state, *from);
                let is_consistent = done.is_none_or(|done| done == fits);
                is_consistent.then_some(if fits { *to } else { state })
            }
            Step::Append(piece, length) => {
                // Check the length before building the state: most wrong orders fail here.
                let grown = self.states.length(state)? + piece.len() as u64;
                let is_consistent = length.is_none_or(|length| length == grown);
                if is_consistent { self.states.append(state, piece) } else { None }
            }
            Step::Add(by, sum) => self.add(state, *by, *sum),
            Step::Delete(existed) => {
                let is_consistent = existed.is_none_or(|existed| existed == (state != State::ABSENT));
                is_consistent.then_some(State::ABSENT)
            }
            Step::FieldRead(field, value) => {
                (self.states.field_of(state, *field)? == *value).then_some(state)
            }
            Step::FieldWrite(field, value, new) => {
                let is_new = self.states.field_of(state, *field)? == State::ABSENT;
                let is_consistent = new.is_none_or(|new| new == is_new);
                if is_consistent { self.states.with_field(state, *field, *value) } else { None }
            }
            Step::FieldDelete(field, existed) => {
                let there = self.states.field_of(state, *field)? != State::ABSENT;
                let is_consistent = existed.is_none_or(|existed| existed == there);
                if is_consistent { self.states.with_field(state, *field, State::ABSENT) } else { None }
            }
            Step::FieldAdd(field, by, sum) => {
                let before = self.states.field_of(state, *field)?;
                let after = self.add(before, *by, *sum)?;
                self.states.with_field(state, *field, after)
            }
            Step::FieldsRead(value) => (self.states.is_hash(state) && state == *value).then_some(state),
        }
    }

    fn add(&mut self, state: State, by: i64, sum: Option<i64>) -> Option<State> {
        let after = self.states.as_integer(state)?.checked_add(by)?;
        let is_consistent = sum.is_none_or(|sum| sum == after);
        is_consistent.then(|| self.states.integer(after))
    }

    fn reads_as(&self, state: State, value: State) -> bool {
        // A hash is read only through its fields. `value` is never a hash, so the comparison alone rejects
        // one.
        state == value || (state == State::ABSENT && Some(value) == self.also_absent)
    }
}

fn mistyped(
    operation: &Operation,
    what: &'static str,
    must: &'static str,
    has: &Literal,
) -> InvalidOperation {
    InvalidOperation::Type { line: operation.line, what, verb: operation.verb, must, has: has.to_string() }
}

fn integer(operation: &Operation, what: &'static str, literal: &Literal) -> Result<i64, InvalidOperation> {
    match literal {
        Literal::Integer(number) => Ok(*number),
        other => Err(mistyped(operation, what, "an integer", other)),
    }
}

fn flag(operation: &Operation, literal: &Literal) -> Result<bool, InvalidOperation> {
    match literal {
        Literal::Integer(0) => Ok(false),
        Literal::Integer(1) => Ok(true),
        other => Err(mistyped(operation, "the result", "true or false (1 or 0)", other)),
    }
}

fn text(operation: &Operation, literal: &Literal) -> Result<Arc<str>, InvalidOperation> {
    match literal {
        Literal::Text(text) => Ok(Arc::from(&**text)),
        Literal::Integer(number) => Ok(Arc::from(number.to_string())),
        other => Err(mistyped(operation, "the argument", "a string", other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(verb: Verb, args: &[&str], result: Option<Literal>) -> Operation {
        let args = args.iter().map(|text| Literal::text(text)).collect();
        Operation { client: 0, key: 0, verb, args, result, start: 0, end: Some(1), line: 7 }
    }

    /// Runs the operations in order, and returns the first whose reply the specification rejects.
    fn disagrees_at(model: Model, operations: &[Operation]) -> Option<usize> {
        let mut machine = Machine::new(model);
        let mut state = State::ABSENT;
        for (index, operation) in operations.iter().enumerate() {
            let step = machine.compile(operation).unwrap().expect("all have answers");
            match machine.step(state, &step) {
                Some(next) => state = next,
                None => return Some(index),
            }
        }
        None
    }

    #[test]
    fn each_verb_answers_as_redis_does() {
        let number = |n| Some(Literal::Integer(n));
        let fields = [("a".into(), Literal::Integer(7))];
        let history = [
            operation(Verb::Read, &[], Some(Literal::Nil)),
            operation(Verb::Add, &["5"], number(5)),
            operation(Verb::Append, &["0x"], number(3)),
            operation(Verb::Read, &[], Some(Literal::text("50x"))),
            operation(Verb::CompareAndSet, &["50", "y"], number(0)),
            operation(Verb::CompareAndSet, &["50x", "y"], number(1)),
            operation(Verb::Delete, &[], number(1)),
            operation(Verb::Delete, &[], number(0)),
            operation(Verb::FieldWrite, &["a", "2"], number(1)),
            operation(Verb::FieldWrite, &["a", "3"], number(0)),
            operation(Verb::FieldAdd, &["a", "4"], number(7)),
            operation(Verb::FieldRead, &["b"], Some(Literal::Nil)),
            operation(Verb::FieldsRead, &[], Some(Literal::fields(fields))),
            operation(Verb::FieldDelete, &["b"], number(0)),
            operation(Verb::FieldDelete, &["a"], number(1)),
            operation(Verb::Write, &["z"], None),
        ];
        assert_eq!(disagrees_at(Model::Any, &history), None);
        // Every reply matters: if one is falsified, the specification rejects exactly that operation.
        for index in 0..history.len() - 1 {
            let mut forged = history.to_vec();
            forged[index].result = match &forged[index].result {
                Some(Literal::Integer(flag @ (0 | 1))) => Some(Literal::Integer(1 - flag)),
                Some(Literal::Integer(n)) => Some(Literal::Integer(n + 1)),
                Some(Literal::Fields(_)) => Some(Literal::Nil),
                _ => Some(Literal::text("never written")),
            };
            assert_eq!(disagrees_at(Model::Any, &forged), Some(index));
        }
    }

    #[test]
    fn an_operation_on_the_wrong_type_cannot_have_been_answered() {
        let hash = operation(Verb::FieldWrite, &["a", "1"], None);
        for verb in [Verb::Append, Verb::Add] {
            assert_eq!(disagrees_at(Model::Any, &[hash.clone(), operation(verb, &["1"], None)]), Some(1));
        }
        let word = operation(Verb::Write, &["word"], None);
        let add = operation(Verb::Add, &["1"], None);
        assert_eq!(disagrees_at(Model::Any, &[word.clone(), add]), Some(1));
        assert_eq!(disagrees_at(Model::Any, &[word, hash]), Some(1));
        let most = operation(Verb::Write, &["9223372036854775807"], None);
        assert_eq!(disagrees_at(Model::Any, &[most, operation(Verb::Add, &["1"], None)]), Some(1));
    }

    #[test]
    fn the_model_decides_what_an_absent_key_reads_as() {
        let read = |result| operation(Verb::Read, &[], Some(result));
        for (model, literal, fits) in [
            (Model::Counter, Literal::Integer(0), true),
            (Model::Text, Literal::text(""), true),
            (Model::Register, Literal::Integer(0), false),
            (Model::Any, Literal::text(""), false),
        ] {
            assert_eq!(disagrees_at(model, &[read(literal)]).is_none(), fits, "{model:?}");
            assert_eq!(disagrees_at(model, &[read(Literal::Nil)]), None, "{model:?}");
        }
    }

    #[test]
    fn types_are_checked_and_the_narrowest_model_is_guessed() {
        let mut machine = Machine::new(Model::Any);
        let wrong = operation(Verb::Add, &["one"], None);
        let error = machine.compile(&wrong).unwrap_err().to_string();
        assert_eq!(error, "line 7: the argument of add must be an integer, not \"one\"");
        assert_eq!(Model::guess(&[operation(Verb::Read, &[], None)]), Model::Register);
        assert_eq!(Model::guess(&[operation(Verb::Append, &["1"], None)]), Model::Text);
        assert_eq!(Model::guess(&[operation(Verb::FieldsRead, &[], None)]), Model::Hash);
        assert_eq!(Model::guess(&[wrong, operation(Verb::FieldsRead, &[], None)]), Model::Any);
    }
}
