//! The protocol of PostgreSQL, so that `psql` and every driver can connect.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream;
use pgwire::api::auth::StartupHandler;
use pgwire::api::auth::noop::NoopStartupHandler;
use pgwire::api::portal::{Format, Portal};
use pgwire::api::query::{ExtendedQueryHandler, SimpleQueryHandler};
use pgwire::api::results::{DataRowEncoder, FieldFormat, FieldInfo, QueryResponse, Response, Tag};
use pgwire::api::stmt::QueryParser;
use pgwire::api::{ClientInfo, ErrorHandler, PgWireServerHandlers, Type};
use pgwire::error::{ErrorInfo, PgWireError, PgWireResult};
use pgwire::messages::response::TransactionStatus;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::database::Database;
use crate::describe::Parameter;
use crate::protocol::{Answer, SqlError, Value, is_decimal, type_of};
use crate::session::{Done, Session};

/// One client.
#[derive(Clone)]
struct Client {
    database: Arc<Database>,
    session: Arc<Mutex<Session>>,
}

/// Serves clients as long as the process lives.
///
/// There are no passwords and no TLS here: `pgwire` has both. Until then, listen on this machine.
pub(crate) async fn serve(listener: TcpListener, database: Arc<Database>) {
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            // There are too many open files, perhaps.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let database = database.clone();
        let session = Arc::new(Mutex::new(Session::new(database.clone())));
        let client = Client { database, session };
        tokio::spawn(pgwire::tokio::process_socket(socket, None, client));
    }
}

impl PgWireServerHandlers for Client {
    fn simple_query_handler(&self) -> Arc<impl SimpleQueryHandler> {
        Arc::new(self.clone())
    }

    fn extended_query_handler(&self) -> Arc<impl ExtendedQueryHandler> {
        Arc::new(self.clone())
    }

    fn startup_handler(&self) -> Arc<impl StartupHandler> {
        Arc::new(self.clone())
    }

    fn error_handler(&self) -> Arc<impl ErrorHandler> {
        Arc::new(self.clone())
    }
}

impl ErrorHandler for Client {
    /// Any error fails the transaction, also one that the session never sees.
    fn on_error<C: ClientInfo>(&self, _client: &C, _error: &mut PgWireError) {
        if let Ok(mut session) = self.session.try_lock() {
            session.fail();
        }
    }
}

impl NoopStartupHandler for Client {}

#[async_trait]
impl SimpleQueryHandler for Client {
    async fn do_query<C>(&self, client: &mut C, query: &str) -> PgWireResult<Vec<Response>>
    where
        C: ClientInfo + Unpin + Send + Sync,
    {
        let mut responses = Vec::new();
        for done in self.run(client, query, &[]).await? {
            responses.push(respond(done, &Format::UnifiedText)?);
        }
        Ok(responses)
    }
}

#[async_trait]
impl ExtendedQueryHandler for Client {
    type Statement = String;
    type QueryParser = Client;

    fn query_parser(&self) -> Arc<Client> {
        Arc::new(self.clone())
    }

    async fn do_query<C>(
        &self,
        client: &mut C,
        portal: &Portal<String>,
        _max_rows: usize,
    ) -> PgWireResult<Response>
    where
        C: ClientInfo + Unpin + Send + Sync,
    {
        let sql = &portal.statement.statement;
        let (described, _) = self.database.describe(sql).map_err(refusal)?;
        let values = values(portal, &described)?;
        let done = self.run(client, sql, &values).await?.pop();
        done.map_or(Ok(Response::EmptyQuery), |done| {
            respond(done, &portal.result_column_format)
        })
    }
}

#[async_trait]
impl QueryParser for Client {
    type Statement = String;

    async fn parse_sql<C>(
        &self,
        _client: &C,
        sql: &str,
        _types: &[Option<Type>],
    ) -> PgWireResult<Option<String>>
    where
        C: ClientInfo + Unpin + Send + Sync,
    {
        self.database.learn_table_of(sql).await;
        Ok(Some(sql.to_owned()))
    }

    fn get_parameter_types(&self, sql: &String) -> PgWireResult<Vec<Type>> {
        let (parameters, _) = self.database.describe(sql).map_err(refusal)?;
        Ok(parameters
            .iter()
            .map(|it| type_of(it.declared.as_deref()))
            .collect())
    }

    fn get_result_schema(
        &self,
        sql: &String,
        format: Option<&Format>,
    ) -> PgWireResult<Vec<FieldInfo>> {
        let (_, columns) = self.database.describe(sql).map_err(refusal)?;
        fields(columns, format.unwrap_or(&Format::UnifiedText))
    }
}

impl Client {
    async fn run(
        &self,
        client: &mut impl ClientInfo,
        sql: &str,
        parameters: &[Value],
    ) -> PgWireResult<Vec<Done>> {
        let mut session = self.session.lock().await;
        let done = session.execute_all(sql, parameters).await;
        done.map_err(|error| {
            // The client must know whether its transaction is over.
            client.set_transaction_status(match session.is_in_transaction() {
                true => TransactionStatus::Error,
                false => TransactionStatus::Idle,
            });
            refusal(error)
        })
    }
}

fn refusal(error: SqlError) -> PgWireError {
    let info = ErrorInfo::new("ERROR".to_owned(), error.code, error.message);
    PgWireError::UserError(Box::new(info))
}

fn integer<T: Into<i64>>(value: T) -> Value {
    Value::Integer(value.into())
}

fn number(text: String) -> Value {
    match (text.parse(), text.parse::<f64>()) {
        (Ok(integer), _) => Value::Integer(integer),
        (_, Ok(real)) if !real.is_nan() => Value::Real(real),
        _ => Value::Text(text),
    }
}

/// The values that the client has given for `$1`, `$2` and so on. Types that the client omits come
/// from `described`.
fn values(portal: &Portal<String>, described: &[Parameter]) -> PgWireResult<Vec<Value>> {
    check_format(&portal.parameter_format, portal.parameter_len())?;
    let text = |index: usize| {
        let text = portal.parameters[index].as_deref().map(str::from_utf8);
        let text = text
            .transpose()
            .map_err(|error| refusal(SqlError::new("22021", error)))?;
        PgWireResult::Ok(text.map(|it| Value::Text(it.to_owned())))
    };
    let value = |index: usize| {
        let given = portal.statement.parameter_types.get(index);
        let given = given.cloned().flatten();
        let described = described.get(index).cloned().unwrap_or_default();
        let declared = described.declared.as_deref();
        // SQLite converts a decimal for arithmetic and for a numeric column, but not to compare it
        // with a computed number. A column of text must get all its digits.
        let is_text = |it: &str| type_of(Some(it)) == Type::TEXT && !is_decimal(it);
        let is_number = match given.as_ref() {
            Some(&Type::NUMERIC) => described.is_compared || !declared.is_some_and(is_text),
            Some(_) => false,
            None => described.is_compared && declared.is_some_and(is_decimal),
        };
        let kind = given.unwrap_or_else(|| type_of(declared));
        let value = match kind {
            Type::BOOL => portal.parameter(index, &kind)?.map(integer::<bool>),
            Type::INT2 => portal.parameter(index, &kind)?.map(integer::<i16>),
            Type::INT4 => portal.parameter(index, &kind)?.map(integer::<i32>),
            Type::INT8 => portal.parameter(index, &kind)?.map(Value::Integer),
            Type::FLOAT4 => portal
                .parameter(index, &kind)?
                .map(|it: f32| Value::Real(it.into())),
            Type::FLOAT8 => portal.parameter(index, &kind)?.map(Value::Real),
            Type::BYTEA => portal.parameter(index, &kind)?.map(Value::Blob),
            Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::NAME | Type::UNKNOWN => text(index)?,
            other if portal.parameter_format.is_binary(index) => {
                return Err(refusal(SqlError::unsupported(format!("binary {other}"))));
            }
            _ => text(index)?,
        };
        Ok(match value {
            Some(Value::Text(text)) if is_number => number(text),
            value => value.unwrap_or(Value::Null),
        })
    };
    (0..portal.parameter_len()).map(value).collect()
}

/// pgwire would panic if a client has sent too few format codes.
fn check_format(format: &Format, values: usize) -> PgWireResult<()> {
    match matches!(format, Format::Individual(codes) if codes.len() != values) {
        true => Err(refusal(SqlError::new(
            "08P01",
            "wrong number of format codes",
        ))),
        false => Ok(()),
    }
}

fn fields(columns: Vec<(String, Option<String>)>, format: &Format) -> PgWireResult<Vec<FieldInfo>> {
    check_format(format, columns.len())?;
    let field = |(index, (name, declared)): (usize, (String, Option<String>))| {
        let kind = type_of(declared.as_deref());
        FieldInfo::new(name, None, None, kind, format.format_for(index))
    };
    Ok(columns.into_iter().enumerate().map(field).collect())
}

fn respond(done: Done, format: &Format) -> PgWireResult<Response> {
    Ok(match done {
        Done::Rows(answer) => Response::Query(rows(answer, format)?),
        Done::Command(name, None) => Response::Execution(Tag::new(&name)),
        Done::Command(name, Some(changed)) => {
            let tag = Tag::new(&name).with_rows(usize::try_from(changed).unwrap_or(usize::MAX));
            // The tag of an `INSERT` has an OID field, which used to hold the id of the row.
            let is_insert = name == "INSERT";
            Response::Execution(if is_insert { tag.with_oid(0) } else { tag })
        }
        Done::Began => Response::TransactionStart(Tag::new("BEGIN")),
        Done::Ended(name) => Response::TransactionEnd(Tag::new(name)),
    })
}

fn rows(answer: Answer, format: &Format) -> PgWireResult<QueryResponse> {
    let fields = Arc::new(fields(answer.columns, format)?);
    let mut encoder = DataRowEncoder::new(fields.clone());
    let mut rows = Vec::with_capacity(answer.rows.len());
    for row in answer.rows {
        for (value, field) in row.iter().zip(fields.iter()) {
            let is_text = field.format() == FieldFormat::Text || *field.datatype() == Type::TEXT;
            match (value, field.datatype()) {
                (Value::Null, _) => encoder.encode_field(&None::<String>)?,
                (Value::Integer(value), &Type::BOOL) => encoder.encode_field(&(*value != 0))?,
                (value, _) if is_text => encoder.encode_field(&text(value))?,
                (Value::Integer(value), &Type::INT8) => encoder.encode_field(value)?,
                (Value::Real(value), &Type::FLOAT8) => encoder.encode_field(value)?,
                (Value::Blob(value), &Type::BYTEA) => encoder.encode_field(value)?,
                (value, _) => {
                    let message = format!("column {} holds {}", field.name(), text(value));
                    return Err(refusal(SqlError::new("22000", message)));
                }
            }
        }
        rows.push(Ok(encoder.take_row()));
    }
    Ok(QueryResponse::new(fields, stream::iter(rows)))
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "NULL".into(),
        Value::Integer(value) => value.to_string(),
        Value::Real(value) => value.to_string().replace("inf", "Infinity"),
        Value::Text(value) => value.clone(),
        Value::Blob(value) => {
            let hex = value.iter().map(|byte| format!("{byte:02x}"));
            format!("\\x{}", hex.collect::<String>())
        }
    }
}
