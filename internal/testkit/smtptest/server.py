"""Runs aiosmtpd on a free port. Prints the port, and then each decoded mail, as lines of JSON."""

import asyncio
import email
import email.policy
import json
import ssl
import sys

from aiosmtpd.smtp import SMTP, AuthResult


class Handler:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("unknown@"):
            return "550 no such user"
        if "." not in session.host_name:  # as Postfix's reject_non_fqdn_helo_hostname
            return "504 5.5.2 need fully-qualified hostname"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        body = mail.get_content().replace("\r\n", "\n")
        print(json.dumps({"to": envelope.rcpt_tos, "headers": dict(mail), "body": body}), flush=True)
        return "250 OK"


async def serve(host, mode, pem, password):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)

    def authenticate(server, session, envelope, mechanism, login):
        return AuthResult(success=login.password == password.encode(), handled=False)

    def new_session():
        return SMTP(Handler(), hostname="localhost", tls_context=context if mode == "starttls" else None,
                    authenticator=authenticate, auth_required=mode != "none", auth_require_tls=mode != "implicit")

    loop = asyncio.get_running_loop()
    server = await loop.create_server(new_session, host, 0, ssl=context if mode == "implicit" else None)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


asyncio.run(serve(*sys.argv[1:]))
