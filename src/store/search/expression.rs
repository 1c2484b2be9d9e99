//! [`Expression`]: the arithmetic, comparisons and logic of `APPLY` and `FILTER` in `FT.AGGREGATE`.

use super::arguments::{Parsed, choose, error, number_text, parse_number, quoted};
use super::dictionary::Term;
use super::text::take_word;
use crate::error::CommandError;
use std::cmp::Ordering;

const DEPTH_MAX: usize = 64;

/// From the loosest to the tightest. Within a level, a longer symbol comes before its prefix.
const OPERATORS: &[&[(&str, Binary)]] = &[
    &[("||", |a, b| truth(a.is_true() || b.is_true()))],
    &[("&&", |a, b| truth(a.is_true() && b.is_true()))],
    &[
        ("==", |a, b| compare(a, b, Ordering::is_eq)),
        ("!=", |a, b| compare(a, b, Ordering::is_ne)),
        ("<=", |a, b| compare(a, b, Ordering::is_le)),
        (">=", |a, b| compare(a, b, Ordering::is_ge)),
        ("<", |a, b| compare(a, b, Ordering::is_lt)),
        (">", |a, b| compare(a, b, Ordering::is_gt)),
    ],
    &[("+", |a, b| compute(a, b, |a, b| a + b)), ("-", |a, b| compute(a, b, |a, b| a - b))],
    &[
        ("*", |a, b| compute(a, b, |a, b| a * b)),
        ("/", |a, b| compute(a, b, |a, b| a / b)),
        ("%", |a, b| compute(a, b, |a, b| a % b)),
    ],
];
/// Only functions that give the same bits on every system.
const FUNCTIONS: &[(&str, Unary)] = &[
    ("exists", |a| truth(!matches!(a, Cell::Null))),
    ("abs", |a| compute(a, a, |a, _| a.abs())),
    ("floor", |a| compute(a, a, |a, _| a.floor())),
    ("ceil", |a| compute(a, a, |a, _| a.ceil())),
    ("sqrt", |a| compute(a, a, |a, _| a.sqrt())),
];

type Unary = fn(&Cell) -> Parsed<Cell>;
type Binary = fn(&Cell, &Cell) -> Parsed<Cell>;

/// A value in a row. Numbers sort before text, and text before missing values.
#[derive(Clone, Debug)]
pub(super) enum Cell {
    Number(f64),
    Text(Term),
    Null,
}

impl Cell {
    pub fn is_true(&self) -> bool {
        match self {
            Cell::Number(number) => *number != 0.0,
            Cell::Text(text) => !text.is_empty(),
            Cell::Null => false,
        }
    }

    pub fn number(&self) -> Parsed<Option<f64>> {
        match self {
            Cell::Number(number) => Ok(Some(*number)),
            Cell::Text(text) => parse_number(text)
                .map(Some)
                .ok_or_else(|| error(format_args!("{} is not a number", quoted(text)))),
            Cell::Null => Ok(None),
        }
    }

    /// Processors differ in the sign of the NaN that they produce.
    pub fn of(number: f64) -> Cell {
        Cell::Number(if number.is_nan() { f64::NAN.abs() } else { number + 0.0 })
    }

    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        match self {
            Cell::Number(number) => Some(number_text(*number).into_bytes()),
            Cell::Text(text) => Some(text.to_vec()),
            Cell::Null => None,
        }
    }

    pub fn order(&self, other: &Cell) -> Ordering {
        match (self, other) {
            (Cell::Number(a), Cell::Number(b)) => a.total_cmp(b),
            (Cell::Text(a), Cell::Text(b)) => a.cmp(b),
            (Cell::Null, Cell::Null) => Ordering::Equal,
            (Cell::Number(_), _) | (_, Cell::Null) => Ordering::Less,
            _ => Ordering::Greater,
        }
    }
}

fn truth(is_true: bool) -> Parsed<Cell> {
    Ok(Cell::Number(f64::from(u8::from(is_true))))
}

fn compute(a: &Cell, b: &Cell, operation: fn(f64, f64) -> f64) -> Parsed<Cell> {
    Ok(a.number()?.zip(b.number()?).map_or(Cell::Null, |(a, b)| Cell::of(operation(a, b))))
}

/// A comparison with a missing value is false.
fn compare(a: &Cell, b: &Cell, holds: fn(Ordering) -> bool) -> Parsed<Cell> {
    match (a, b) {
        (Cell::Text(a), Cell::Text(b)) => truth(holds(a.cmp(b))),
        _ => truth(a.number()?.zip(b.number()?).and_then(|(a, b)| a.partial_cmp(&b)).is_some_and(holds)),
    }
}

/// Instructions for a stack, so that a long chain of operators needs no recursion.
pub(super) struct Expression(Vec<Instruction>);

enum Instruction {
    Constant(Cell),
    Cell(usize),
    Unary(Unary),
    Binary(Binary),
}

impl Expression {
    /// `resolve` gives the position in a row of the value with a name.
    pub fn parse(text: &[u8], resolve: &mut dyn FnMut(&[u8]) -> Parsed<usize>) -> Parsed<Expression> {
        let mut parser = Parser { rest: text, resolve, program: Vec::new() };
        parser.level(0, 0)?;
        if parser.rest.trim_ascii().is_empty() {
            Ok(Expression(parser.program))
        } else {
            Err(parser.expected("an operator"))
        }
    }

    pub fn size(&self) -> usize {
        self.0.len()
    }

    pub fn evaluate(&self, row: &[Cell], stack: &mut Vec<Cell>) -> Parsed<Cell> {
        let pop = |stack: &mut Vec<Cell>| stack.pop().expect("an operator follows its operands");
        for instruction in &self.0 {
            let result = match instruction {
                Instruction::Constant(cell) => cell.clone(),
                Instruction::Cell(position) => row[*position].clone(),
                Instruction::Unary(function) => function(&pop(stack))?,
                Instruction::Binary(operator) => {
                    let right = pop(stack);
                    operator(&pop(stack), &right)?
                }
            };
            stack.push(result);
        }
        Ok(pop(stack))
    }
}

struct Parser<'a, 'r> {
    rest: &'a [u8],
    resolve: &'r mut dyn FnMut(&[u8]) -> Parsed<usize>,
    program: Vec<Instruction>,
}

impl Parser<'_, '_> {
    fn expected(&self, what: &str) -> CommandError {
        error(format_args!("Syntax error in an expression near {}: expected {what}", quoted(self.rest)))
    }

    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn level(&mut self, level: usize, depth: usize) -> Parsed<()> {
        let Some(operators) = OPERATORS.get(level) else { return self.operand(depth + 1) };
        self.level(level + 1, depth)?;
        while let Some((_, operator)) = operators.iter().find(|(symbol, _)| self.take(symbol)) {
            self.level(level + 1, depth)?;
            self.program.push(Instruction::Binary(*operator));
        }
        Ok(())
    }

    fn enclosed(&mut self, depth: usize) -> Parsed<()> {
        self.level(0, depth)?;
        if self.take(")") { Ok(()) } else { Err(self.expected("')'")) }
    }

    fn operand(&mut self, depth: usize) -> Parsed<()> {
        if DEPTH_MAX < depth {
            return Err(error(format_args!("an expression has more than {DEPTH_MAX} levels of nesting")));
        }
        let instruction = if self.take("(") {
            return self.enclosed(depth);
        } else if self.take("!") {
            self.operand(depth + 1)?;
            Instruction::Unary(|a| truth(!a.is_true()))
        } else if self.take("-") {
            self.operand(depth + 1)?;
            Instruction::Unary(|a| compute(a, a, |a, _| -a))
        } else if self.take("@") {
            Instruction::Cell((self.resolve)(&take_word(&mut self.rest))?)
        } else if let Some(quote) = ["'", "\""].into_iter().find(|quote| self.take(quote)) {
            Instruction::Constant(self.string(quote.as_bytes()[0])?)
        } else if self.rest.first().is_some_and(u8::is_ascii_alphabetic) {
            let (_, function) = choose("the function", &take_word(&mut self.rest), FUNCTIONS)?;
            if !self.take("(") {
                return Err(self.expected("'('"));
            }
            self.enclosed(depth)?;
            Instruction::Unary(function)
        } else {
            Instruction::Constant(self.number()?)
        };
        self.program.push(instruction);
        Ok(())
    }

    fn string(&mut self, quote: u8) -> Parsed<Cell> {
        let mut text = Vec::new();
        loop {
            match self.rest {
                [byte, rest @ ..] if *byte == quote => {
                    self.rest = rest;
                    return Ok(Cell::Text(text.into()));
                }
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                    text.push(*byte);
                    self.rest = rest;
                }
                [] => return Err(self.expected("a closing quote")),
            }
        }
    }

    fn number(&mut self) -> Parsed<Cell> {
        let rest = self.rest;
        let is_part = |at: &usize| match rest[*at] {
            b'0'..=b'9' | b'.' | b'e' | b'E' => true,
            b'+' | b'-' => 0 < *at && rest[at - 1].eq_ignore_ascii_case(&b'e'),
            _ => false,
        };
        let (text, rest) = rest.split_at((0..rest.len()).take_while(is_part).count());
        let number = parse_number(text).ok_or_else(|| self.expected("a number, a string or @name"))?;
        self.rest = rest;
        Ok(Cell::Number(number))
    }
}
