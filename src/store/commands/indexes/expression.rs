//! [`Expression`]: the arithmetic, comparisons and logic of `APPLY` and `FILTER` in `FT.AGGREGATE`. "Legacy" means the rules of feature level 3.

use super::arguments::{Parsed, choose, error, limit, parse_number, quoted};
use super::cost::Meter;
use super::dictionary::Term;
use super::functions::{self, Function};
use super::text::take_word;
use super::tokens::unescape;
use crate::error::CommandError;
use std::cmp::Ordering;

const DEPTH_MAX: usize = 64;

/// The binary operators by precedence, from the loosest to the tightest. Within one precedence, a longer
/// symbol comes before its prefix.
const OPERATORS: &[&[(&str, Binary)]] = &[
    &[("||", Binary::Logic(true))],
    &[("&&", Binary::Logic(false))],
    &[
        ("==", Binary::Compare(Ordering::is_eq)),
        ("!=", Binary::Compare(Ordering::is_ne)),
        ("<=", Binary::Compare(Ordering::is_le)),
        (">=", Binary::Compare(Ordering::is_ge)),
        ("<", Binary::Compare(Ordering::is_lt)),
        (">", Binary::Compare(Ordering::is_gt)),
    ],
    &[("+", Binary::Compute(|a, b| a + b)), ("-", Binary::Compute(|a, b| a - b))],
    &[
        ("*", Binary::Compute(|a, b| a * b)),
        ("/", Binary::Compute(|a, b| a / b)),
        ("%", Binary::Compute(|a, b| a % b)),
    ],
];
/// The precedence in `OPERATORS` that `!` applies to: `!a == b` is `!(a == b)`.
const COMPARISONS: usize = 2;
/// Only functions that give the same bits on every system.
const FUNCTIONS: &[(&str, Unary)] = &[
    ("exists", Unary::Exists),
    ("abs", Unary::Compute(f64::abs)),
    ("floor", Unary::Compute(f64::floor)),
    ("ceil", Unary::Compute(f64::ceil)),
    ("sqrt", Unary::Compute(f64::sqrt)),
];

#[derive(Clone, Copy)]
enum Unary {
    Exists,
    Not,
    Compute(fn(f64) -> f64),
}

#[derive(Clone, Copy)]
enum Binary {
    /// `||` (true) or `&&` (false). One operand with this truth value decides the result.
    Logic(bool),
    Compare(fn(Ordering) -> bool),
    Compute(fn(f64, f64) -> f64),
}

/// A value in a row. The variants are in their sort order.
#[derive(Clone, Debug)]
pub(super) enum Cell {
    /// A JSON null, or the key of the group of rows that lack a value. Unlike `Missing`, replies show it.
    Nil,
    Number(f64),
    Text(Term),
    List(std::sync::Arc<[Cell]>),
    Missing,
}

impl Cell {
    pub fn is_true(&self) -> bool {
        match self {
            Cell::Number(number) => *number != 0.0,
            Cell::Text(text) => !text.is_empty(),
            Cell::List(cells) => !cells.is_empty(),
            Cell::Nil | Cell::Missing => false,
        }
    }

    pub fn as_number(&self) -> Option<f64> {
        match self {
            Cell::Number(number) => Some(*number),
            Cell::Text(text) => parse_number(text),
            Cell::List(_) | Cell::Nil | Cell::Missing => None,
        }
    }

    /// `None` if the value is missing, and an error if it is not a number.
    pub fn number(&self) -> Parsed<Option<f64>> {
        match (self, self.as_number()) {
            (Cell::Text(text), None) => Err(error(format_args!("{} is not a number", quoted(text)))),
            (Cell::Nil, _) => Err(error("nil is not a number; FILTER such rows out first")),
            (_, number) => Ok(number),
        }
    }

    /// A number, with NaN and zero normalised, because processors differ in the sign of the NaN that they
    /// produce.
    pub fn of(number: f64) -> Cell {
        Cell::Number(if number.is_nan() { f64::NAN.abs() } else { number + 0.0 })
    }

    /// The bytes of a text or a list.
    pub fn size(&self) -> usize {
        match self {
            Cell::Text(text) => text.len(),
            Cell::List(cells) => cells.iter().map(|cell| 64 + cell.size()).sum(),
            _ => 0,
        }
    }

    /// The order in a direction. Missing values come last in both.
    pub fn order_in(&self, other: &Cell, is_descending: bool) -> Ordering {
        let is_reversed = is_descending && !matches!(self, Cell::Missing) && !matches!(other, Cell::Missing);
        if is_reversed { other.order(self) } else { self.order(other) }
    }

    pub fn order(&self, other: &Cell) -> Ordering {
        match (self, other) {
            (Cell::Number(a), Cell::Number(b)) => a.total_cmp(b),
            (Cell::Text(a), Cell::Text(b)) => a.cmp(b),
            (Cell::Nil, Cell::Nil) | (Cell::Missing, Cell::Missing) => Ordering::Equal,
            (Cell::List(a), Cell::List(b)) => a
                .iter()
                .zip(b.iter())
                .map(|(a, b)| a.order(b))
                .find(|it| it.is_ne())
                .unwrap_or(a.len().cmp(&b.len())),
            (Cell::Number(_) | Cell::Text(_), Cell::List(_))
            | (Cell::Nil, _)
            | (Cell::Number(_), Cell::Text(_))
            | (_, Cell::Missing) => Ordering::Less,
            _ => Ordering::Greater,
        }
    }
}

fn truth(is_true: bool) -> Cell {
    Cell::Number(f64::from(u8::from(is_true)))
}

impl Unary {
    fn apply(self, a: &Cell, is_legacy: bool) -> Parsed<Cell> {
        Ok(match self {
            Unary::Exists => truth(!matches!(a, Cell::Missing)),
            Unary::Not => truth(!a.is_true()),
            Unary::Compute(function) if is_legacy => {
                a.number()?.map(function).map_or(Cell::Missing, Cell::of)
            }
            Unary::Compute(function) => Cell::of(a.as_number().map_or(f64::NAN, function)),
        })
    }
}

impl Binary {
    fn apply(self, a: &Cell, b: &Cell, is_legacy: bool) -> Parsed<Cell> {
        let numbers = || -> Parsed<_> { Ok(a.number()?.zip(b.number()?)) };
        let holds = match self {
            Binary::Logic(decisive) => {
                return Ok(truth(if a.is_true() == decisive { decisive } else { b.is_true() }));
            }
            Binary::Compute(operation) => {
                return Ok(numbers()?.map_or(Cell::Missing, |(a, b)| Cell::of(operation(a, b))));
            }
            Binary::Compare(holds) => holds,
        };
        let is_equality = holds(Ordering::Less) == holds(Ordering::Greater);
        let order = match (a, b) {
            (Cell::Text(_), Cell::Text(_)) | (Cell::Nil, _) | (_, Cell::Nil) => Some(a.order(b)),
            _ if is_legacy => numbers()?.and_then(|(a, b)| a.partial_cmp(&b)),
            _ if is_equality && a.as_number().and(b.as_number()).is_none() => Some(a.order(b)),
            // In Redis, NaN equals every number.
            _ => numbers()?.map(|(a, b)| a.partial_cmp(&b).unwrap_or(Ordering::Equal)),
        };
        Ok(truth(order.is_some_and(holds)))
    }
}

/// An expression compiled for a stack machine, so that a long chain of operators needs no recursion.
pub(super) struct Expression {
    program: Vec<Instruction>,
    is_legacy: bool,
}

enum Instruction {
    Constant(Cell),
    /// Pushes the value at this position in the row.
    Cell(usize),
    Unary(Unary),
    Binary(Binary),
    /// Calls a function with this many arguments.
    Call(Function, usize),
    /// Jumps to `end` if the left operand of a logical operator decides the result.
    Shortcut {
        decisive: bool,
        end: usize,
    },
}

impl Expression {
    /// Compiles an expression. `resolve` maps a property's name to its position in a row.
    pub fn parse(
        text: &[u8],
        is_legacy: bool,
        resolve: &mut dyn FnMut(&[u8]) -> Parsed<usize>,
    ) -> Parsed<Expression> {
        let mut parser = Parser { rest: text, resolve, program: Vec::new(), is_legacy };
        parser.binary(0, 0)?;
        if parser.rest.trim_ascii().is_empty() {
            Ok(Expression { program: parser.program, is_legacy })
        } else {
            Err(parser.expected("an operator"))
        }
    }

    /// The number of operands and operators.
    pub fn size(&self) -> usize {
        self.program.iter().filter(|instruction| !matches!(instruction, Instruction::Shortcut { .. })).count()
    }

    pub fn evaluate(&self, row: &[Cell], stack: &mut Vec<Cell>, meter: &Meter) -> Parsed<Cell> {
        let pop = |stack: &mut Vec<Cell>| stack.pop().expect("an operator follows its operands");
        // Redis refuses a missing operand, so the rules of level 3 still apply to one.
        let is_legacy = |operand: &Cell| self.is_legacy || matches!(operand, Cell::Missing);
        let mut next = 0;
        while let Some(instruction) = self.program.get(next) {
            next += 1;
            let result = match instruction {
                Instruction::Constant(cell) => cell.clone(),
                Instruction::Cell(position) => row[*position].clone(),
                Instruction::Unary(function) => {
                    let operand = pop(stack);
                    function.apply(&operand, is_legacy(&operand))?
                }
                Instruction::Binary(operator) => {
                    let (right, left) = (pop(stack), pop(stack));
                    operator.apply(&left, &right, is_legacy(&left) || is_legacy(&right))?
                }
                Instruction::Call(function, count) => {
                    function.call(&stack.split_off(stack.len() - count), meter)?
                }
                Instruction::Shortcut { decisive, end } => {
                    let is_true = pop(stack).is_true();
                    next = if is_true == *decisive { *end } else { next };
                    truth(is_true)
                }
            };
            meter.charge(100 + result.size())?;
            stack.push(result);
        }
        Ok(pop(stack))
    }
}

struct Parser<'a, 'r> {
    rest: &'a [u8],
    resolve: &'r mut dyn FnMut(&[u8]) -> Parsed<usize>,
    program: Vec<Instruction>,
    is_legacy: bool,
}

impl Parser<'_, '_> {
    fn expected(&self, what: &str) -> CommandError {
        error(format_args!("Syntax error in an expression near {}: expected {what}", quoted(self.rest)))
    }

    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    /// Compiles a chain of operands that are joined by the operators of `OPERATORS[precedence]` or tighter
    /// ones.
    fn binary(&mut self, precedence: usize, depth: usize) -> Parsed<()> {
        let Some(operators) = OPERATORS.get(precedence) else { return self.operand(depth + 1) };
        self.binary(precedence + 1, depth)?;
        while let Some((_, operator)) = operators.iter().find(|(symbol, _)| self.take(symbol)) {
            let start = self.program.len();
            if let Binary::Logic(decisive) = *operator
                && !self.is_legacy
            {
                self.program.push(Instruction::Shortcut { decisive, end: 0 });
            }
            self.binary(precedence + 1, depth)?;
            self.program.push(Instruction::Binary(*operator));
            let len = self.program.len();
            if let Instruction::Shortcut { end, .. } = &mut self.program[start] {
                *end = len;
            }
        }
        Ok(())
    }

    fn enclosed(&mut self, depth: usize) -> Parsed<()> {
        self.binary(0, depth)?;
        if self.take(")") { Ok(()) } else { Err(self.expected("')'")) }
    }

    fn operand(&mut self, depth: usize) -> Parsed<()> {
        if DEPTH_MAX < depth {
            return Err(limit(format_args!("an expression has more than {DEPTH_MAX} levels of nesting")));
        }
        let instruction = if self.take("(") {
            return self.enclosed(depth);
        } else if self.take("!") {
            self.binary(if self.is_legacy { OPERATORS.len() } else { COMPARISONS }, depth)?;
            Instruction::Unary(Unary::Not)
        } else if self.take("-") {
            self.operand(depth + 1)?;
            Instruction::Unary(Unary::Compute(|a| -a))
        } else if self.take("@") {
            let name = take_word(&mut self.rest);
            Instruction::Cell((self.resolve)(&name)?)
        } else if let Some(quote) = ["'", "\""].into_iter().find(|quote| self.take(quote)) {
            Instruction::Constant(self.string(quote.as_bytes()[0])?)
        } else if self.rest.first().is_some_and(u8::is_ascii_alphabetic) {
            self.call(depth)?
        } else {
            Instruction::Constant(self.number()?)
        };
        self.program.push(instruction);
        Ok(())
    }

    /// Compiles the arguments of a function call, and returns the instruction that calls it. In `known`, `Ok`
    /// marks a function of `FUNCTIONS`, and `Err` one of `functions::ALL`.
    fn call(&mut self, depth: usize) -> Parsed<Instruction> {
        let later = functions::ALL.iter().filter(|_| !self.is_legacy).map(|it| (it.0, Err(*it)));
        let known = Vec::from_iter(FUNCTIONS.iter().map(|it| (it.0, Ok(it.1))).chain(later));
        let (_, function) = choose("the function", &take_word(&mut self.rest), &known)?;
        if !self.take("(") {
            return Err(self.expected("'('"));
        }
        let (name, min, max, function) = match function {
            Ok(unary) => return self.enclosed(depth).map(|()| Instruction::Unary(unary)),
            Err(other) => other,
        };
        let mut count = 0;
        while count == 0 || self.take(",") {
            self.binary(0, depth)?;
            count += 1;
        }
        if !(min..=max).contains(&count) {
            return Err(error(format_args!("{name} takes from {min} to {max} arguments, not {count}")));
        }
        if self.take(")") { Ok(Instruction::Call(function, count)) } else { Err(self.expected("')'")) }
    }

    fn string(&mut self, quote: u8) -> Parsed<Cell> {
        let start = self.rest;
        loop {
            match self.rest {
                [byte, rest @ ..] if *byte == quote => {
                    let text = unescape(&start[..start.len() - self.rest.len()], self.is_legacy);
                    self.rest = rest;
                    return Ok(Cell::Text(text.into()));
                }
                [b'\\', _, rest @ ..] | [_, rest @ ..] => self.rest = rest,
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
