//! Finds the commands in a Markdown page, and the output that the page shows for them.

const SKIP_MARKER: &str = "<!-- not run: ";

/// A fenced code block.
#[derive(Debug)]
pub(super) struct FencedCodeBlock {
    pub(super) kind: String,
    /// The 1-based line number of the opening fence.
    pub(super) line: usize,
    body: String,
    /// The reason why the block is skipped, if it is.
    pub(super) skip_reason: Option<String>,
    /// Whether only blank lines separate this block from the previous one.
    follows_previous: bool,
}

pub(super) fn blocks(document: &str) -> Vec<FencedCodeBlock> {
    let mut blocks: Vec<FencedCodeBlock> = Vec::new();
    let (mut open, mut skip_reason, mut follows_previous) = (false, None, false);
    for (index, line) in document.lines().enumerate() {
        let fence = line.trim_start().strip_prefix("```");
        match (open, fence) {
            (true, Some(_)) => (open, follows_previous) = (false, true),
            (true, None) => {
                let block = blocks.last_mut().expect("an open block");
                block.body.push_str(line);
                block.body.push('\n');
            }
            (false, Some(kind)) => {
                open = true;
                blocks.push(FencedCodeBlock {
                    kind: kind.trim().to_owned(),
                    line: index + 1,
                    body: String::new(),
                    skip_reason: skip_reason.take(),
                    follows_previous,
                });
            }
            (false, None) if line.trim().is_empty() => {}
            (false, None) => {
                skip_reason = line
                    .trim()
                    .strip_prefix(SKIP_MARKER)
                    .and_then(|rest| rest.strip_suffix(" -->"))
                    .map(str::to_owned);
                follows_previous = false;
            }
        }
    }
    assert!(!open, "the last block is not closed");
    blocks
}

/// A documented command and its expected output.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DocumentedCommand {
    pub(super) line: usize,
    pub(super) command: String,
    pub(super) expected_output: Option<String>,
    /// Whether the expected output includes stderr, as it does in a `console` block.
    pub(super) includes_stderr: bool,
}

pub(super) fn documented_commands(blocks: &[FencedCodeBlock]) -> Vec<DocumentedCommand> {
    let mut all = Vec::new();
    for (index, block) in blocks.iter().enumerate().filter(|(_, block)| block.skip_reason.is_none())
    {
        let command = match block.kind.as_str() {
            "sh" => Some(block.body.clone()),
            "python" => Some(format!("python3 - <<'END'\n{}END\n", block.body)),
            "javascript" => {
                Some(format!("node --input-type=module - <<'END'\n{}END\n", block.body))
            }
            _ => None,
        };
        if let Some(command) = command {
            let next = blocks.get(index + 1).filter(|next| {
                next.follows_previous && matches!(next.kind.as_str(), "json" | "text")
            });
            let expected_output = next.map(|next| next.body.clone());
            all.push(DocumentedCommand {
                line: block.line,
                command,
                expected_output,
                includes_stderr: false,
            });
        } else if block.kind == "console" {
            let mut expected_output = None::<&mut String>;
            for (line, printed) in block.body.lines().enumerate() {
                if let Some(command) = printed.strip_prefix("$ ") {
                    let line = block.line + line + 1;
                    all.push(DocumentedCommand {
                        line,
                        command: command.to_owned(),
                        expected_output: Some(String::new()),
                        includes_stderr: true,
                    });
                    expected_output =
                        all.last_mut().and_then(|documented| documented.expected_output.as_mut());
                } else {
                    let expected_output =
                        expected_output.as_mut().expect("a console block begins with a command");
                    expected_output.push_str(printed);
                    expected_output.push('\n');
                }
            }
        }
    }
    all
}
