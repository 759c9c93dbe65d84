//! Replaces `lua` in a build without the Cargo feature `lua`.

use bytes::Bytes;
use rkv_resp::Reply;

use crate::invocation::{Aborted, Host, RunOptions, Runner, Script};
use crate::library::Library;

const NOT_BUILT: &str =
    "ERR scripts are not available: this node was built without the feature `lua` of rkv-node";

#[derive(Default)]
pub(crate) struct Interpreter {}

pub(crate) fn check(_: &Bytes) -> Result<(), String> {
    Err(NOT_BUILT.to_owned())
}

impl Interpreter {
    pub(crate) fn run(
        &mut self,
        _: Runner<'_>,
        _: Script<'_>,
        _: RunOptions<'_>,
        _: &mut dyn Host,
    ) -> Result<Reply, Aborted> {
        Ok(Reply::error(NOT_BUILT))
    }

    pub(crate) fn describe(&mut self, _: Runner<'_>, _: &Bytes) -> Result<Library, String> {
        Err(NOT_BUILT.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Kill, Limits, Scripts};

    #[test]
    fn script_gets_an_error_reply_that_names_the_feature() {
        let source = Bytes::from("return redis.call('ping')");
        let script = Script {
            source: &source,
            keys: &[],
            args: &[],
            seed: 0,
        };
        let mut scripts = Scripts::new(Limits::default(), Kill::default());
        let reply = scripts.run(script, &mut |_| panic!("no command may run"));
        assert_eq!(reply, Ok(Reply::error(NOT_BUILT)));
        assert_eq!(crate::check(&source), Err(NOT_BUILT.to_owned()));
    }
}
