package node

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"

	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/server"
)

// LocalRootConfig returns the node's name, and a configuration that connects to the local server
// with the node's own certificate. See server.LocalRootKey for its rights. Do not store it.
func LocalRootConfig(config Config) (name string, _ client.Config, _ error) {
	id, err := config.OpenIdentity()
	if err != nil {
		return "", client.Config{}, err
	}
	authorities, _, err := id.EncodeAuthorities()
	if err != nil {
		return "", client.Config{}, err
	}
	credential := id.Credential()
	key, err := x509.MarshalPKCS8PrivateKey(credential.PrivateKey)
	if err != nil {
		return "", client.Config{}, fmt.Errorf("key of node %s: %w", id.Name, err)
	}
	return id.Name, client.Config{
		Addresses: []string{config.advertisedAddress(config.Listen)}, FixedAddresses: true, CA: authorities,
		Metadata:    map[string]string{server.LocalRootKey: "true"},
		Certificate: identity.EncodeCertificate(credential.Certificate[0]), Key: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}),
	}, nil
}
