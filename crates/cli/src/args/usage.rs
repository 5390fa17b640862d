//! Turns argument parser errors into one-line messages, with a suggestion for likely typos.

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

use crate::base::console::{Console, Level};
use crate::base::exit::Exit;
use crate::base::failure::Failure;
use crate::settings::suggest;

/// Converts a parser error. `arguments` identify the subcommand whose options are suggested.
pub(crate) fn failure(error: &Error, command: &clap::Command, arguments: &[String]) -> Failure {
    let subcommand = arguments.iter().skip(1).find_map(|word| command.find_subcommand(word));
    let scope = subcommand.unwrap_or(command);
    let help = match subcommand {
        Some(subcommand) => format!("see `fencelock {} --help`", subcommand.get_name()),
        None => "see `fencelock --help`".to_owned(),
    };

    let starts_with_option = arguments.get(1).is_some_and(|word| word.starts_with('-'));
    let message = match error.kind() {
        ErrorKind::UnknownArgument if starts_with_option => {
            format!(
                "unexpected option {}: options go after the command, as in `fencelock run --ttl 1m \
                 NAME -- COMMAND`",
                quote(&invalid_argument(error))
            )
        }
        ErrorKind::UnknownArgument => unknown_argument(error, scope),
        ErrorKind::InvalidSubcommand => unknown_command(error, command),
        ErrorKind::MissingRequiredArgument => missing_argument(error, scope),
        ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let help = command.clone().render_help().to_string();
            Console::new(Level::Quiet).raw_line(help.trim_end());
            return Failure::silent(Exit::Usage.code());
        }
        _ => parser_message(error),
    };

    Failure::usage(format!("{message}; {help}"))
}

/// Returns the rejected argument, without the value if it is an option.
fn invalid_argument(error: &Error) -> String {
    let written = context(error, ContextKind::InvalidArg).unwrap_or_default();
    match written.split_once('=') {
        Some((option, _)) if option.starts_with('-') => option.to_owned(),
        _ => written,
    }
}

/// Quotes an argument, unless it could be a misplaced connection string.
fn quote(argument: &str) -> String {
    if argument.contains([':', '@', '=', ' ']) {
        "(hidden, as it may contain a password)".to_owned()
    } else {
        format!("`{argument}`")
    }
}

fn unknown_argument(error: &Error, scope: &clap::Command) -> String {
    let option = &*invalid_argument(error);
    let shown = quote(option);
    if !option.starts_with('-') {
        return match scope.get_name() {
            "run" | "elect" => format!("unexpected argument {shown}: put the command after `--`"),
            "init" => format!("unexpected argument {shown}: name each server with --store"),
            _ => format!("unexpected argument {shown}"),
        };
    }

    if scope.get_name() == "elect" && WAITING.contains(&option) {
        return format!("unknown option {shown}: a candidate always waits until it is elected");
    }

    let known = scope.get_arguments().flat_map(|argument| {
        let aliases = argument.get_all_aliases().unwrap_or_default();
        argument.get_long().into_iter().chain(aliases)
    });
    let near = match option.strip_prefix("--") {
        Some(name) => suggest(name, known).map(|near| format!("--{near}")),
        None => short_in_the_other_case(option, scope).map(|near| format!("-{near}")),
    };

    match near {
        Some(near) => format!("unknown option {shown} (did you mean `{near}`?)"),
        None => format!("unknown option {shown}"),
    }
}

/// The options that limit how long `run` waits.
const WAITING: [&str; 6] = ["-n", "--no-wait", "--nonblock", "-w", "--wait", "--timeout"];

/// Returns the short option that differs from `option` only in case.
fn short_in_the_other_case(option: &str, scope: &clap::Command) -> Option<char> {
    let name = option.strip_prefix('-')?;
    let letter: char = name.parse().ok()?;
    let mut shorts = scope.get_arguments().filter_map(clap::Arg::get_short);
    shorts.find(|short| short.eq_ignore_ascii_case(&letter))
}

/// The names that other tools give to our commands.
const SYNONYMS: [(&str, &str); 5] =
    [("status", "show"), ("list", "ls"), ("unlock", "release"), ("lock", "run"), ("exec", "run")];

fn unknown_command(error: &Error, command: &clap::Command) -> String {
    let written = context(error, ContextKind::InvalidSubcommand).unwrap_or_default();
    let shown = quote(&written);
    let synonym = SYNONYMS.iter().find(|(word, _)| *word == written).map(|(_, ours)| *ours);
    let ours = command.get_subcommands().map(clap::Command::get_name);

    match synonym.or_else(|| suggest(&written, ours)) {
        Some(near) => format!("unknown command {shown} (did you mean `{near}`?)"),
        None => format!("unknown command {shown}"),
    }
}

fn missing_argument(error: &Error, scope: &clap::Command) -> String {
    let missing = context(error, ContextKind::InvalidArg).unwrap_or_default();
    let lacks = |name: &str| missing.contains(&format!("<{name}>"));
    match scope.get_name() {
        name @ ("run" | "elect") if lacks("NAME") => {
            format!("missing lock name: use `{name} NAME -- COMMAND`")
        }
        name if lacks("COMMAND") => {
            format!("missing command: put it after `--`, as in `{name} NAME -- COMMAND`")
        }
        name if lacks("NAME") => format!("missing lock name: use `{name} NAME`"),
        _ => parser_message(error),
    }
}

fn context(error: &Error, kind: ContextKind) -> Option<String> {
    match error.get(kind)? {
        ContextValue::String(text) => Some(text.clone()),
        ContextValue::Strings(texts) => Some(texts.join(", ")),
        _ => None,
    }
}

/// Returns the parser's message without its usage text and hints.
fn parser_message(error: &Error) -> String {
    let mut text = error.to_string();
    if let Some(value) = context(error, ContextKind::InvalidValue) {
        text = text.replace(&format!("'{value}'"), &quote(&value));
    }

    let text = text.strip_prefix("error: ").unwrap_or(&text);
    let lines: Vec<&str> =
        text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    lines.join(" ")
}
