//! An inverted index with a prefix query over all partitions. The program is a full node with all
//! `rkv` subcommands, and a client. `SEEDS` lists peer addresses, separated by commas.
//!
//!     index start --config config/node1.toml
//!     index add SEEDS DOCUMENT [WORD...]     replaces the document; without words, deletes it
//!     index search SEEDS [PREFIX]            prints one line for each word and document
//!
//! The entry `{doc}` lists a document's words, and the entries `word{doc}` are its postings. The
//! hash tag keeps them in one partition, so one command replaces them all atomically.

use std::collections::BTreeSet;
use std::error::Error;
use std::io::Write;
use std::process::ExitCode;

use rkv_node::client::Client;
use rkv_node::{Bytes, Entries, Handler, HandlerError, Node};

type Words = BTreeSet<String>;

struct Index;

impl Handler for Index {
    type Value = Words;
    /// The new text of the document.
    type Command = String;
    /// The number of its distinct words.
    type Reply = usize;
    type Query = ();
    /// A word and a document that contains it.
    type Item = (String, String);

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, Words>,
        text: String,
    ) -> Result<usize, HandlerError> {
        let tag = String::from_utf8_lossy(entries.key());
        let words = text.split(|letter: char| !letter.is_alphanumeric());
        let words = words.filter(|word| !word.is_empty());
        let words: Words = words.map(str::to_lowercase).collect();
        for word in entries.get(&*tag)?.unwrap_or_default().difference(&words) {
            entries.delete(format!("{word}{tag}"))?;
        }
        for word in &words {
            entries.put(format!("{word}{tag}"), &Words::new())?;
        }
        match words.is_empty() {
            true => entries.delete(&*tag)?,
            false => entries.put(&*tag, &words)?,
        }
        Ok(words.len())
    }

    fn handle_coverage(
        &mut self,
        (): (),
        page: Vec<(Bytes, Words)>,
    ) -> Result<Vec<(String, String)>, HandlerError> {
        let postings = page.iter().filter_map(|(key, _)| {
            let (word, tag) = std::str::from_utf8(key).ok()?.split_once('{')?;
            let document = tag.strip_suffix('}').filter(|_| !word.is_empty())?;
            Some((word.to_owned(), document.to_owned()))
        });
        Ok(postings.collect())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn client(verb: &str, seeds: &str, args: &[&str]) -> Result<(), Box<dyn Error>> {
    let client = Client::connect(seeds.split(',').map(str::trim)).await?;
    let (index, mut out) = (client.vnodes::<Index>("index"), std::io::stdout());
    match (verb, args) {
        ("add", [name, text @ ..]) if !name.is_empty() && !name.contains('}') => {
            let words = index.call(format!("{{{name}}}"), text.join(" ")).await?;
            writeln!(out, "{words}")?;
        }
        ("search", [] | [_]) => {
            let mut postings = index.coverage(args.concat().trim().to_lowercase(), ());
            while let Some(posting) = postings.next().await {
                let (word, document) = posting?;
                writeln!(out, "{word} {document}")?;
            }
        }
        _ => return Err("expected a document name without '}', or one prefix".into()),
    }
    Ok(())
}

fn main() -> ExitCode {
    let args = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned());
    let args: Vec<String> = args.skip(1).collect();
    let result = match &args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [verb @ ("add" | "search"), seeds, args @ ..] => client(verb, seeds, args),
        ["add" | "search"] => Err("expected the peer addresses of some nodes".into()),
        _ => return Node::default().raft_vnodes("index", 8, |_, _| Index).main(),
    };
    let reported = result.inspect_err(|error| eprintln!("error: {error}"));
    ExitCode::from(u8::from(reported.is_err()))
}
