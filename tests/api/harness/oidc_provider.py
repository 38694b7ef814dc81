"""A minimal OpenID Connect provider on loopback, whose responses each test shapes."""

import base64
import hashlib
import json
import secrets
import time
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from harness.rest import Json, Rest

CLIENT_ID = "baton"
CLIENT_SECRET = "client-secret-of-the-test"


@dataclass(frozen=True)
class Shape:
    """The provider's responses in one sign-in."""

    claims: Json
    """Added to the ID token."""
    token_response: Json = field(default_factory=dict)
    user_info: tuple[int, Json | None] = (200, None)
    """The status, and the claims besides `sub`."""
    is_forged: bool = False


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Provider(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.issuer = f"http://127.0.0.1:{self.server_port}"
        self.key, self.other_key = (rsa.generate_private_key(65537, 2048) for _ in range(2))
        self.grants: dict[str, tuple[dict[str, str], Shape]] = {}
        """The authorization request and the shape, by code. A code is also the access token."""

    def sign_in(self, browser: Rest, shape: Shape) -> str:
        """Follows the redirects as a browser would, and returns the console's error, which is empty on success."""
        location = browser.request("GET", "/v1/session/oidc", allow_redirects=False).headers["Location"]
        if location.startswith(f"{self.issuer}/authorize?"):
            request, code = dict(parse_qsl(urlsplit(location).query)), secrets.token_hex()
            assert request["redirect_uri"] == f"{browser.url}/v1/session/oidc/callback"
            self.grants[code] = request, shape
            query = {"code": code, "state": request["state"]}
            response = browser.request("GET", "/v1/session/oidc/callback", params=query, allow_redirects=False)
            location = response.headers["Location"]
        assert location.startswith("/#/")
        return location.partition("?error=")[2]

    def id_token(self, nonce: str, shape: Shape) -> str:
        now = int(time.time())
        claims = {"iss": self.issuer, "aud": CLIENT_ID, "sub": "u1", "iat": now, "exp": now + 600, "nonce": nonce}
        parts = [{"alg": "RS256", "typ": "JWT", "kid": "k1"}, {**claims, **shape.claims}]
        text = ".".join(encode(json.dumps(part).encode()) for part in parts)
        key = self.other_key if shape.is_forged else self.key
        return f"{text}.{encode(key.sign(text.encode(), padding.PKCS1v15(), hashes.SHA256()))}"


class Handler(BaseHTTPRequestHandler):
    server: Provider

    def log_message(self, format: str, *args: object) -> None:
        pass

    def reply(self, status: int, body: Json | None) -> None:
        data = b"" if body is None else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def do_GET(self) -> None:
        issuer = self.server.issuer
        if self.path == "/.well-known/openid-configuration":
            metadata = {
                "issuer": issuer,
                "authorization_endpoint": f"{issuer}/authorize",
                "token_endpoint": f"{issuer}/token",
                "userinfo_endpoint": f"{issuer}/userinfo",
                "jwks_uri": f"{issuer}/keys",
                "response_types_supported": ["code"],
                "subject_types_supported": ["public"],
                "id_token_signing_alg_values_supported": ["RS256"],
            }
            self.reply(200, metadata)
        elif self.path == "/keys":
            modulus = encode(self.server.key.public_key().public_numbers().n.to_bytes(256))
            self.reply(200, {"keys": [{"kty": "RSA", "use": "sig", "kid": "k1", "n": modulus, "e": "AQAB"}]})
        elif self.path == "/userinfo":
            _, shape = self.server.grants[self.headers["Authorization"].removeprefix("Bearer ")]
            status, claims = shape.user_info
            self.reply(status, {"sub": shape.claims.get("sub", "u1"), **(claims or {})} if status == 200 else None)
        else:
            self.reply(404, None)

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        credentials = base64.b64encode(f"{CLIENT_ID}:{CLIENT_SECRET}".encode()).decode()
        request, shape = self.server.grants.get(form["code"], ({}, Shape({})))
        challenge = encode(hashlib.sha256(form["code_verifier"].encode()).digest())
        if self.headers["Authorization"] != f"Basic {credentials}":
            self.reply(401, {"error": "invalid_client"})
        elif (request.get("code_challenge"), request.get("redirect_uri")) != (challenge, form["redirect_uri"]):
            self.reply(400, {"error": "invalid_grant"})
        else:
            tokens = {"access_token": form["code"], "id_token": self.server.id_token(request["nonce"], shape)}
            self.reply(200, {"token_type": "Bearer", "expires_in": 600, **tokens, **shape.token_response})
