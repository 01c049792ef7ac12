package cluster

import (
	"context"
	"fmt"
	"net"

	"google.golang.org/grpc/credentials"

	"github.com/cairn-storage/cairn/cluster/internal/movable"
)

// establishedTLS implements gRPC transport credentials for connections that have already completed
// a TLS handshake. It exposes the handshake's result and rejects all other connections.
type establishedTLS struct{}

func (establishedTLS) authInfo(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	secure, ok := conn.(movable.Link)
	if !ok || !secure.ConnectionState().HandshakeComplete {
		return nil, nil, fmt.Errorf("connection from %s: is not secured", conn.RemoteAddr())
	}
	return conn, credentials.TLSInfo{
		State:          secure.ConnectionState(),
		CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity},
	}, nil
}

// ServerHandshake implements credentials.TransportCredentials.
func (h establishedTLS) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return h.authInfo(conn)
}

// ClientHandshake implements credentials.TransportCredentials.
func (h establishedTLS) ClientHandshake(_ context.Context, _ string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return h.authInfo(conn)
}

// Info implements credentials.TransportCredentials.
func (establishedTLS) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

// Clone implements credentials.TransportCredentials.
func (establishedTLS) Clone() credentials.TransportCredentials { return establishedTLS{} }

// OverrideServerName implements credentials.TransportCredentials.
func (establishedTLS) OverrideServerName(string) error { return nil }
