package client

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
)

// explainExpiry replaces the error of a call that reached no server, if the client's certificate has
// expired. In TLS 1.3 a server rejects it after the handshake, which may look like a reset connection.
func explainExpiry(err error, certificatePEM []byte) error {
	if !errors.Is(err, errs.ErrNoServer) {
		return err
	}
	block, _ := pem.Decode(certificatePEM)
	if block == nil {
		return err
	}
	certificate, parseErr := x509.ParseCertificate(block.Bytes)
	if parseErr != nil || time.Now().Before(certificate.NotAfter) {
		return err
	}
	return fmt.Errorf("client certificate: expired at %s; an administrator can issue a new one, and root on a node can create an administrator: %w",
		certificate.NotAfter.UTC().Format(time.RFC3339), cairn.ErrUnauthenticated)
}
