from componentize_py_types import Ok
from wit_world import exports
from wit_world.imports import wasi_config_store as config
from wit_world.imports.types import Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam


class IncomingHandler(exports.IncomingHandler):
    """Answers each request."""

    def handle(self, request: IncomingRequest, out: ResponseOutparam) -> None:
        response = OutgoingResponse(Fields.from_list([("content-type", b"text/plain; charset=utf-8")]))
        body = response.body()
        text = f"{config.get('GREETING') or 'Hi'} from Python, at {request.path_with_query()}\n"
        ResponseOutparam.set(out, Ok(response))
        with body.write() as stream:
            stream.blocking_write_and_flush(text.encode())
        OutgoingBody.finish(body, None)
