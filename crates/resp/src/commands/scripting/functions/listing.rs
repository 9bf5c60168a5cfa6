//! `FUNCTION LIST` and `FUNCTION STATS`.

use bytes::Bytes;
use kvstore_structures::{FunctionLibrary, LibraryFunction};
use kvstore_types::escape;

use crate::{
    data::glob::Glob,
    error::{CommandError, display_bytes},
    handler::{
        arguments::keyword,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

const ENGINE: &str = "LUA";

#[derive(Default)]
struct ListOptions<'a> {
    with_code: bool,
    pattern: Option<&'a Bytes>,
}

impl<'a> ListOptions<'a> {
    fn parse(arguments: &'a [Bytes]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut arguments = arguments.iter();

        while let Some(argument) = arguments.next() {
            match keyword(argument).as_str() {
                "withcode" if !options.with_code => options.with_code = true,
                "libraryname" if options.pattern.is_none() => {
                    let missing = CommandError::text("ERR library name argument was not given");
                    options.pattern = Some(arguments.next().ok_or(missing)?);
                }
                _ => return Err(format!("ERR Unknown argument {}", display_bytes(argument)).into()),
            }
        }
        Ok(options)
    }
}

pub(super) fn list(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let options = ListOptions::parse(arguments)?;
    // The reply can have several megabytes.
    context.view.require_thread()?;

    // As in Redis, the pattern ignores case.
    let pattern = options.pattern.map(|pattern| pattern.to_ascii_lowercase());
    let glob = pattern.as_deref().map_or(Ok(Glob::ALL), Glob::new)?;

    let catalog = context.node.functions.current(context.view)?;
    let mut replies = Vec::new();
    for library in &catalog.libraries {
        context.check_deadline()?;

        let name = library.stored.name.to_ascii_lowercase();
        if glob.matches_with_deadline(name.as_bytes(), context.deadline)? {
            let reply = library_reply(&library.stored, &options);
            context.charge(reply.memory_bytes())?;
            replies.push(reply);
        }
    }
    Ok(Reply::Array(replies))
}

pub(super) fn stats(context: &mut CommandContext<'_>) -> CommandResult {
    let catalog = context.node.functions.current(context.view)?;
    let counts = Reply::map([
        ("libraries_count", Reply::count(catalog.libraries.len())),
        ("functions_count", Reply::count(catalog.function_count())),
    ]);

    // Redis reports the one function that blocks the server, but no function does that here.
    Ok(Reply::map([("running_script", Reply::Null), ("engines", Reply::map([(ENGINE, counts)]))]))
}

fn library_reply(library: &FunctionLibrary, options: &ListOptions<'_>) -> Reply {
    let mut fields = vec![
        Reply::bulk("library_name"),
        Reply::bulk(library.name.clone()),
        Reply::bulk("engine"),
        Reply::bulk(ENGINE),
        Reply::bulk("functions"),
        Reply::Array(library.functions.iter().map(function_reply).collect()),
    ];

    if options.with_code {
        fields.extend([Reply::bulk("library_code"), Reply::bulk(library.code.clone())]);
    }
    Reply::Map(fields)
}

fn function_reply(function: &LibraryFunction) -> Reply {
    let description = function.description.as_deref().map(escape::to_bytes);
    let flags = function.flags.iter().map(|flag| Reply::Status(flag.clone().into()));

    Reply::map([
        ("name", Reply::bulk(function.name.clone())),
        ("description", description.map_or(Reply::Null, Reply::bulk)),
        ("flags", Reply::Set(flags.collect())),
    ])
}
