//! The Arrow Flight service, with Flight SQL's commands for queries and with training sets.
//!
//! It translates messages. Queries are started like those of `granary.v1.Query`, so they have the same permits, limits,
//! cancellation and permissions. Nothing is kept between calls: a ticket or a prepared statement's handle contains the
//! statement itself. So any query service can take the next call, and it checks that caller's permissions.

use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::Schema;
use arrow_flight::flight_service_server::{FlightService, FlightServiceServer};
use arrow_flight::sql::{
    ActionCreatePreparedStatementRequest, ActionCreatePreparedStatementResult, DoPutPreparedStatementResult,
    ProstMessageExt,
};
use arrow_flight::{
    Action, ActionType, Criteria, Empty, FlightData, FlightDescriptor, FlightEndpoint, FlightInfo, HandshakeRequest,
    HandshakeResponse, PollInfo, PutResult, SchemaResult, Ticket,
};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use granary_auth::{Caller, as_bearer};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::status_of;
use granary_proto::v1::SqlRequest;
use granary_sql::cancellation::Cancellation;
use prost::Message;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Response, Status, Streaming};

use super::response_sender::ResponseSender;
use super::{GuardedQueryService, Inner, Method, Outcome, QueryFuture, QueryService, ResponseStream};
use command::{Command, PreparedStatement};
use ipc::{Columns, StreamAssembler};

mod command;
mod exchange;
mod ipc;
mod listing;
mod parameters;

const CREATE_PREPARED: &str = "CreatePreparedStatement";
const CLOSE_PREPARED: &str = "ClosePreparedStatement";
/// How long a client may take to send the parameters of a statement.
const PARAMETERS_TIMEOUT: Duration = Duration::from_secs(30);
/// The size limit of the messages with the parameters of a statement, which are converted without a permit.
const PARAMETERS_BYTES_MAX: usize = 1 << 20;

type Responses<T> = BoxStream<'static, Result<T, Status>>;

impl GuardedQueryService {
    /// The gRPC server of Arrow Flight. It accepts requests of up to [`MESSAGE_LEN_MAX`] bytes.
    pub fn flight_server(service: Arc<Self>) -> FlightServiceServer<Self> {
        FlightServiceServer::from_arc(service).max_decoding_message_size(MESSAGE_LEN_MAX)
    }
}

#[tonic::async_trait]
impl FlightService for GuardedQueryService {
    type HandshakeStream = Responses<HandshakeResponse>;
    type ListFlightsStream = Responses<FlightInfo>;
    type DoGetStream = Responses<FlightData>;
    type DoPutStream = Responses<PutResult>;
    type DoExchangeStream = Responses<FlightData>;
    type DoActionStream = Responses<arrow_flight::Result>;
    type ListActionsStream = Responses<ActionType>;

    /// The port has checked the credentials. Clients expect a bearer token for their further calls.
    async fn handshake(
        &self,
        request: Request<Streaming<HandshakeRequest>>,
    ) -> Result<Response<Self::HandshakeStream>, Status> {
        let (metadata, _, _) = self.open(request)?;
        let mut response = respond([HandshakeResponse::default()]);
        let sent = metadata.get("authorization").and_then(|header| header.to_str().ok());
        if let Some(mut token) = sent.and_then(|sent| MetadataValue::try_from(as_bearer(sent)).ok()) {
            token.set_sensitive(true);
            response.metadata_mut().insert("authorization", token);
        }
        Ok(response)
    }

    /// There are no results but those of commands.
    async fn list_flights(&self, request: Request<Criteria>) -> Result<Response<Self::ListFlightsStream>, Status> {
        self.open(request)?;
        Ok(respond([]))
    }

    async fn get_flight_info(&self, request: Request<FlightDescriptor>) -> Result<Response<FlightInfo>, Status> {
        let (metadata, QueryService { inner, caller }, descriptor) = self.open(request)?;
        let schema = match Command::decode(descriptor.cmd.clone())? {
            // Its columns are only known when it runs. Flight allows an empty schema for that.
            Command::Join(_) => Bytes::new(),
            command => inner.flight_schema(&metadata, caller, command).await?,
        };
        // Without a location, clients use the connection that they have.
        let endpoint = FlightEndpoint::new().with_ticket(Ticket::new(descriptor.cmd.clone()));
        let info = FlightInfo::new().with_descriptor(descriptor).with_endpoint(endpoint).with_ordered(true);
        Ok(Response::new(FlightInfo { schema, ..info }))
    }

    /// A query only runs in `DoGet`, so the first response is complete.
    async fn poll_flight_info(&self, request: Request<FlightDescriptor>) -> Result<Response<PollInfo>, Status> {
        Ok(self.get_flight_info(request).await?.map(|info| PollInfo::new().with_info(info)))
    }

    async fn get_schema(&self, request: Request<FlightDescriptor>) -> Result<Response<SchemaResult>, Status> {
        let (metadata, QueryService { inner, caller }, descriptor) = self.open(request)?;
        let schema = inner.flight_schema(&metadata, caller, Command::decode(descriptor.cmd)?).await?;
        Ok(Response::new(SchemaResult { schema }))
    }

    async fn do_get(&self, request: Request<Ticket>) -> Result<Response<Self::DoGetStream>, Status> {
        let (metadata, QueryService { inner, caller }, ticket) = self.open(request)?;
        let command = Command::decode(ticket.ticket)?;
        let columns = command.columns();
        Ok(Response::new(ipc::flight_data(inner.flight_rows(&metadata, caller, command)?, columns)))
    }

    /// Binds the parameters of a prepared statement, and returns a new handle that contains them.
    async fn do_put(&self, request: Request<Streaming<FlightData>>) -> Result<Response<Self::DoPutStream>, Status> {
        let (_, QueryService { inner, .. }, messages) = self.open(request)?;
        let statement = tokio::select! {
            statement = receive_parameters(messages) => statement?,
            () = inner.runtime.sleep(PARAMETERS_TIMEOUT) => {
                return Err(Status::deadline_exceeded("the parameters did not arrive in time"));
            }
        };
        let result = DoPutPreparedStatementResult { prepared_statement_handle: Some(statement.encode_to_vec().into()) };
        Ok(respond([PutResult { app_metadata: result.encode_to_vec().into() }]))
    }

    /// Joins features to the rows that the client sends.
    async fn do_exchange(
        &self,
        request: Request<Streaming<FlightData>>,
    ) -> Result<Response<Self::DoExchangeStream>, Status> {
        let (metadata, QueryService { inner, caller }, messages) = self.open(request)?;
        let messages = exchange::training_set_requests(messages);
        let rows = inner.start(
            Method::Query("training_set"),
            &metadata,
            caller,
            move |inner, caller, cancellation, response| inner.training_set(caller, messages, cancellation, response),
        )?;
        Ok(Response::new(ipc::flight_data(rows, Columns::Nullable)))
    }

    async fn do_action(&self, request: Request<Action>) -> Result<Response<Self::DoActionStream>, Status> {
        let (metadata, QueryService { inner, caller }, action) = self.open(request)?;
        match action.r#type.as_str() {
            CREATE_PREPARED => {
                let request: ActionCreatePreparedStatementRequest = command::unpack(action.body)?;
                let prepared = inner.prepare(&metadata, caller, request.query).await?;
                Ok(respond([arrow_flight::Result::new(prepared.as_any().encode_to_vec())]))
            }
            CLOSE_PREPARED => Ok(respond([])),
            other => Err(Status::unimplemented(format!("the action is not supported: type={other:.100}"))),
        }
    }

    async fn list_actions(&self, request: Request<Empty>) -> Result<Response<Self::ListActionsStream>, Status> {
        self.open(request)?;
        let actions = [(CREATE_PREPARED, "Prepares a query"), (CLOSE_PREPARED, "Closes a prepared query")];
        Ok(respond(actions.map(|(name, text)| ActionType { r#type: name.to_owned(), description: text.to_owned() })))
    }
}

impl Inner {
    /// Starts the query of a command.
    fn flight_rows(
        self: &Arc<Self>,
        metadata: &MetadataMap,
        caller: Caller,
        command: Command,
    ) -> Result<ResponseStream, Status> {
        match command {
            Command::Statement(statement) => {
                self.start(Method::Query("sql"), metadata, caller, move |inner, caller, cancellation, response| {
                    Box::pin(async move {
                        let sql = parameters::bind(statement.sql, &statement.literals)?;
                        inner.sql(caller, SqlRequest { sql, no_wait: false }, cancellation, response).await
                    })
                })
            }
            Command::Join(request) => self.start(
                Method::Query("point_in_time_join"),
                metadata,
                caller,
                move |inner, caller, cancellation, response| {
                    inner.point_in_time_join(caller, request, cancellation, response)
                },
            ),
            Command::Listing(listing) => self.start(
                Method::Metadata("flight_listing"),
                metadata,
                caller,
                move |inner, caller, _, mut response| {
                    Box::pin(async move {
                        let catalog = Arc::clone(&inner.catalog.borrow());
                        let sent = response.send(&listing.rows(&caller, catalog)?).await?;
                        Ok(inner.count_response("flight_listing", &response, sent))
                    })
                },
            ),
        }
    }

    /// The encoded schema of a command's rows. It must equal that of `DoGet`, or ADBC reads nothing.
    async fn flight_schema(
        self: &Arc<Self>,
        metadata: &MetadataMap,
        caller: Caller,
        command: Command,
    ) -> Result<Bytes, Status> {
        let columns = command.columns();
        let rows = match command {
            Command::Statement(statement) => self.start(
                Method::Query("flight_plan"),
                metadata,
                caller,
                move |inner, caller, cancellation, response| {
                    Box::pin(async move {
                        let sql = parameters::bind(statement.sql, &statement.literals)?;
                        inner.send_schema(caller, sql, cancellation, response).await
                    })
                },
            )?,
            Command::Join(_) => return Err(Status::unimplemented("the columns of a join are only known when it runs")),
            listing @ Command::Listing(_) => self.flight_rows(metadata, caller, listing)?,
        };
        ipc::encode_schema(&schema_of(rows, columns).await?)
    }

    /// Plans a statement with null for each parameter. If only that fails, its columns are not known yet.
    async fn prepare(
        self: &Arc<Self>,
        metadata: &MetadataMap,
        caller: Caller,
        sql: String,
    ) -> Result<ActionCreatePreparedStatementResult, Status> {
        let statement = PreparedStatement { sql, literals: Vec::new() };
        let prepared_statement_handle = statement.encode_to_vec().into();
        let (count_sender, count) = tokio::sync::oneshot::channel();
        let rows = self.start(
            Method::Query("flight_plan"),
            metadata,
            caller,
            move |inner, caller, cancellation, response| {
                Box::pin(async move {
                    let count = parameters::count(&statement.sql)?;
                    // Fails if the client has disconnected.
                    let _ = count_sender.send(count);
                    let sql = parameters::bind(statement.sql, &vec!["NULL".to_owned(); count])?;
                    inner.send_schema(caller, sql, cancellation, response).await
                })
            },
        )?;
        let (schema, count) = (schema_of(rows, Columns::Nullable).await, count.await.unwrap_or(0));
        let dataset_schema = match schema {
            Err(error) if count > 0 && matches!(error.code(), Code::InvalidArgument | Code::Internal) => Bytes::new(),
            schema => ipc::encode_schema(&schema?)?,
        };
        let parameter_schema = ipc::encode_schema(&parameters::schema(count))?;
        Ok(ActionCreatePreparedStatementResult { prepared_statement_handle, dataset_schema, parameter_schema })
    }

    /// Plans a statement, and responds without rows.
    fn send_schema(
        self: Arc<Self>,
        caller: Caller,
        sql: String,
        cancellation: Cancellation,
        mut response: ResponseSender,
    ) -> QueryFuture {
        Box::pin(async move {
            let session = self.session(&caller, cancellation.clone())?;
            let version = session.access().visible().version;
            let schema = match session.schema(&sql).await {
                Err(_) if self.update_catalog(version).await => {
                    self.session(&caller, cancellation)?.schema(&sql).await?
                }
                schema => schema?,
            };
            Ok(response.finish(schema).await?.map_or(Outcome::Disconnected, |()| Outcome::Completed))
        })
    }
}

/// The schema of a response. Reads all of it, so that the query does not count as cancelled.
async fn schema_of(mut rows: ResponseStream, columns: Columns) -> Result<Schema, Status> {
    let mut first = None;
    while let Some(batch) = rows.try_next().await? {
        first.get_or_insert(batch);
    }
    ipc::schema(&first.ok_or_else(|| Status::internal("the response has no schema"))?.ipc, columns)
}

/// The statement that the first message names, with the parameters of the others.
async fn receive_parameters(mut messages: Streaming<FlightData>) -> Result<PreparedStatement, Status> {
    let mut next = messages.message().await?;
    let descriptor = next.as_mut().and_then(|first| first.flight_descriptor.take()).unwrap_or_default();
    let Command::Statement(mut statement) = Command::decode(descriptor.cmd)? else {
        return Err(Status::invalid_argument("only a statement has parameters"));
    };
    let (mut assembler, mut bytes, mut rows) = (StreamAssembler::default(), 0, Vec::new());
    while let Some(message) = next {
        if let Some(stream) = assembler.push(&message)? {
            bytes += stream.len();
            if bytes > PARAMETERS_BYTES_MAX {
                return Err(Status::invalid_argument(format!("parameters have at most {PARAMETERS_BYTES_MAX} bytes")));
            }
            let unreadable = |_| Status::invalid_argument("the Arrow stream of the parameters cannot be read");
            rows.extend(crate::spool::decode(stream, "the parameters").map_err(unreadable)?.1);
        }
        next = messages.message().await?;
    }
    statement.literals = parameters::literals(&rows).map_err(|error| status_of(&error))?;
    Ok(statement)
}

fn respond<T: Send + 'static, const N: usize>(messages: [T; N]) -> Response<Responses<T>> {
    Response::new(stream::iter(messages).map(Ok).boxed())
}
