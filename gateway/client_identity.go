package gateway

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/netip"
)

// Headers that identify the original client of a forwarded request. They are removed from every
// request before it is processed, and trusted only if the sender's certificate belongs to a cluster
// node.
const (
	headerClient      = "Cairn-Gateway-Client"      // the client's address and port
	headerCertificate = "Cairn-Gateway-Certificate" // the client's verified certificate, as base64 DER
)

// unwrapForwarded returns a forwarded request with the original client's address and certificate
// restored. It returns nil if the request came directly from a client.
func (g *Gateway) unwrapForwarded(r *http.Request) (*http.Request, error) {
	client, certificate := r.Header[headerClient], r.Header[headerCertificate]
	delete(r.Header, headerClient)
	delete(r.Header, headerCertificate)
	if len(client) == 0 || !g.isFromNode(r) {
		return nil, nil
	}
	if _, err := netip.ParseAddrPort(client[0]); len(client) != 1 || err != nil {
		return nil, fmt.Errorf("header %s: is not an address", headerClient)
	}
	forwarded := r.Clone(r.Context())
	forwarded.RemoteAddr = client[0]
	state := *r.TLS
	state.PeerCertificates, state.VerifiedChains = nil, nil
	if len(certificate) > 0 {
		if err := g.setForwardedCertificate(&state, certificate[0]); err != nil {
			return nil, fmt.Errorf("header %s: %w", headerCertificate, err)
		}
	}
	forwarded.TLS = &state
	return forwarded, nil
}

// ClientAddress returns the IP address of a request's client, also if another node forwarded it.
func (g *Gateway) ClientAddress(r *http.Request) string {
	address := r.RemoteAddr
	if forwarded := r.Header.Get(headerClient); forwarded != "" && g.isFromNode(r) {
		address = forwarded
	}
	client, _ := netip.ParseAddrPort(address) // Ignore parse errors: all invalid addresses map to the zero address.
	return client.Addr().Unmap().String()
}

// isFromNode reports whether the TLS peer of the request is a node of the cluster.
func (g *Gateway) isFromNode(r *http.Request) bool {
	if r.TLS == nil || len(r.TLS.VerifiedChains) == 0 {
		return false
	}
	id, err := g.config.Node(*r.TLS)
	return err == nil && g.config.State.View().Node(id) != nil
}

// setForwardedCertificate verifies a forwarded client certificate and stores it in state, as if the
// client had connected directly.
func (g *Gateway) setForwardedCertificate(state *tls.ConnectionState, text string) error {
	der, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return err
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return err
	}
	chains, err := leaf.Verify(x509.VerifyOptions{Roots: g.config.Roots(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	if err != nil {
		return err
	}
	state.PeerCertificates, state.VerifiedChains = []*x509.Certificate{leaf}, chains
	return nil
}

// setClientHeaders adds the address and certificate of in's client to out.
func setClientHeaders(out *http.Request, in *http.Request) {
	out.Header.Set(headerClient, in.RemoteAddr)
	if in.TLS != nil && len(in.TLS.VerifiedChains) > 0 {
		out.Header.Set(headerCertificate, base64.StdEncoding.EncodeToString(in.TLS.VerifiedChains[0][0].Raw))
	}
}
