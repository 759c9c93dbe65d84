//! The calls of the `service` driver.

use rkv_client::{Client, Error};

use super::{Call, Response};
use crate::plan::ServiceCommands;
use crate::template::Arguments;

/// Executes the service's put or get command on the call's key.
pub(super) async fn call(
    client: &Client,
    service: &ServiceCommands,
    call: &Call,
) -> Result<Response, Error> {
    let key = call.key.as_bytes();
    let command = match &call.put {
        Some(value) => service.put.render(Arguments { key, value })?,
        None => service.get.render(Arguments { key, value: &[] })?,
    };
    let (reply, ..) = client.service().call(&service.name, key, command).await?;
    match call.put {
        Some(_) => Ok(Response::Put),
        None if service.verifies_replies => rkv_client::typed::decode(&reply).map(Response::Got),
        None => Ok(Response::Unverified),
    }
}
