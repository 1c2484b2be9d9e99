//! Lets every flag with a fixed set of values take them in any case: `--protocol PBFT`, `-o JSON`.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Arg, Command};
use std::any::TypeId;

pub(super) fn in_any_case(command: Command) -> Command {
    command.mut_args(relax).mut_subcommands(in_any_case)
}

fn relax(arg: Arg) -> Arg {
    let choices = arg.get_possible_values();
    if choices.is_empty() || !arg.get_action().takes_values() {
        return arg;
    }
    if arg.get_value_parser().type_id() != TypeId::of::<String>() {
        return arg.ignore_case(true);
    }
    // For a plain string clap hands over what was typed, but the commands compare it with the listed spelling.
    let parser = PossibleValuesParser::new(choices.clone()).map(move |typed| {
        let listed = choices.iter().find(|choice| choice.matches(&typed, true));
        listed.map_or(typed.clone(), |choice| choice.get_name().to_owned())
    });
    arg.ignore_case(true).value_parser(parser)
}
