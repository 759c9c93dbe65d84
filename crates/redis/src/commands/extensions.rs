//! MODULE. rkv has no modules, but clients query them.

use rkv_resp::{Arguments, Reply};

use super::CommandResult;
use crate::session::Session;

pub(super) fn module_list(_: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::EMPTY)
}
