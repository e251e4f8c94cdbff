"""Load a listener's TLS certificate, pick up renewals, and report when it expires."""

import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.shapes import Finding
from akshi_mesh.config.listener import ListenerConfig
from sandbox.pacing.ticks import wait_tick

CHECK_INTERVAL_S: Final = 5.0
EXPIRY_WARNING: Final = timedelta(days=14)  # 90-day certificates are usually renewed 30 days ahead
_RENEW: Final = "replace the tls_cert and tls_key files; a running node loads them automatically"
log = structlog.get_logger()


class ServerCertificate:
    """The certificate of the listener that is configured in `section` of runtime.toml.

    Raises:
        Unavailable: The certificate or its key cannot be loaded.
    """

    def __init__(self, config: ListenerConfig, section: str) -> None:
        assert config.tls_cert is not None
        assert config.tls_key is not None
        self._files = (Path(config.tls_cert), Path(config.tls_key))
        self._section = section
        self._loaded = self._read()
        self._context = self._load()
        self._last_error = ""

    def context(self) -> ssl.SSLContext:
        """Return the TLS context for a new connection."""
        return self._context

    async def watch(self) -> NoReturn:
        """Reload the certificate whenever its files change, until cancelled."""
        while True:
            await wait_tick(CHECK_INTERVAL_S)
            await trio.to_thread.run_sync(self.refresh, abandon_on_cancel=True)

    def refresh(self) -> None:
        """Reload the files if they changed. If they are unusable, keep the current certificate."""
        try:
            contents = self._read()
            if contents == self._loaded:
                return
            self._context = self._load()
        except Unavailable as failure:
            # A renewal replaces two files, so they can briefly mismatch. The next check retries.
            if str(failure) != self._last_error:
                log.warning("tls.reload_failed", section=self._section, why=str(failure))
            self._last_error = str(failure)
            return
        self._loaded = contents
        self._last_error = ""
        log.info("tls.reloaded", section=self._section)

    def expires_at(self) -> datetime:
        """Return the certificate's expiry time. Raises ValueError if it cannot be parsed."""
        from cryptography import x509

        return x509.load_pem_x509_certificate(self._loaded[0]).not_valid_after_utc

    def _read(self) -> list[bytes]:
        try:
            return [file.read_bytes() for file in self._files]
        except OSError as failure:
            raise self._unusable(failure) from failure

    def _load(self) -> ssl.SSLContext:
        def refuse_prompt() -> NoReturn:  # OpenSSL would block on a terminal prompt
            raise Unavailable(f"[{self._section}] tls_key has a passphrase; use an unencrypted key")

        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        try:
            context.load_cert_chain(*self._files, refuse_prompt)
        except OSError as failure:  # includes ssl.SSLError
            raise self._unusable(failure) from failure
        return context

    def _unusable(self, failure: OSError) -> Unavailable:
        return Unavailable(f"[{self._section}] tls_cert, tls_key: could not be loaded: {failure}")


def certificate_finding(config: ListenerConfig, section: str) -> Finding:
    """Check a listener's TLS certificate. The check fails if it has expired or cannot be loaded."""
    what = f"certificate of [{section}]"
    try:
        expires_at = ServerCertificate(config, section).expires_at()
    except Unavailable as failure:
        return {"what": what, "ok": False, "why": str(failure), "remedy": _RENEW}
    except ValueError:  # OpenSSL accepts some certificates that `cryptography` rejects
        return {"what": what, "ok": True, "why": "could not read the expiry date", "remedy": ""}
    remaining = expires_at - datetime.now(UTC)
    when = f"{expires_at:%Y-%m-%d %H:%M} UTC"
    if remaining <= timedelta(0):
        return {"what": what, "ok": False, "why": f"expired on {when}", "remedy": _RENEW}
    why = f"valid until {when}"
    if remaining < EXPIRY_WARNING:
        why = f"warning: expires soon, on {when}; {_RENEW}"
    return {"what": what, "ok": True, "why": why, "remedy": ""}
