package systemtest

import (
	"net"
	"testing"
)

// TestIdleConnectionsDoNotBlockClients opens more idle connections than a port's limit, and checks
// that real clients are still served.
func TestIdleConnectionsDoNotBlockClients(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	server := c.leaderServer()
	for _, address := range []string{server.Address(), server.HTTPAddress()} {
		for range 1500 {
			conn, err := net.Dial("tcp", address)
			c.mustSucceed(err)
			defer conn.Close()
		}
	}
	docs := c.createShare("docs", "1MiB")
	c.putFile(docs, "file", []byte("text"))
	if got := string(c.getFile(docs, "file")); got != "text" {
		t.Errorf("unexpected file content %q", got)
	}
}
