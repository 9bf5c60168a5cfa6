//! Finds the commands in a Markdown page, and the output that the page shows for them.

const SKIP_MARKER: &str = "<!-- not run: ";
const FILE_MARKER: &str = "<!-- file: ";

/// A fenced code block.
#[derive(Debug)]
pub(super) struct FencedCodeBlock {
    pub(super) kind: String,
    /// The 1-based line number of the opening fence.
    pub(super) line: usize,
    pub(super) body: String,
    /// The reason why the block is skipped, if it is.
    pub(super) skip_reason: Option<String>,
    /// The name under which the reader saves the block, if it is a file instead of a command.
    pub(super) file_name: Option<String>,
    /// Whether only blank lines separate this block from the previous one.
    follows_previous: bool,
}

pub(super) fn blocks(document: &str) -> Vec<FencedCodeBlock> {
    let mut blocks: Vec<FencedCodeBlock> = Vec::new();
    let (mut open, mut skip_reason, mut follows_previous) = (false, None, false);
    let mut file_name = None;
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
                    file_name: file_name.take(),
                    follows_previous,
                });
            }
            (false, None) if line.trim().is_empty() => {}
            (false, None) => {
                skip_reason = text_of_marker(line, SKIP_MARKER);
                file_name = text_of_marker(line, FILE_MARKER);
                follows_previous = false;
            }
        }
    }
    assert!(!open, "the last block is not closed");
    blocks
}

/// Returns the rest of a comment that starts with `marker`.
fn text_of_marker(line: &str, marker: &str) -> Option<String> {
    let rest = line.trim().strip_prefix(marker)?;
    rest.strip_suffix(" -->").map(str::to_owned)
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
    for (index, block) in blocks.iter().enumerate() {
        if block.skip_reason.is_some() || block.file_name.is_some() {
            continue;
        }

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
