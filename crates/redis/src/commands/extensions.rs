//! MODULE. rkv has no modules, but clients query them.

use rkv_resp::{Arguments, CommandError, Reply};

use crate::session::Session;

pub(super) fn module_list(_: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    Ok(Reply::EMPTY)
}
