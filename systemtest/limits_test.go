package systemtest

import (
	"net"
	"testing"
)

// TestIdleConnections: more silent connections than a port holds keep no client out.
func TestIdleConnections(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	server := c.leader()
	for _, address := range []string{server.Address(), server.HTTPAddress()} {
		for range 1500 {
			conn, err := net.Dial("tcp", address)
			c.check(err)
			defer conn.Close()
		}
	}
	docs := c.makeShare("docs", "1MiB")
	c.put(docs, "file", []byte("text"))
	if got := string(c.get(docs, "file")); got != "text" {
		t.Errorf("the file reads %q", got)
	}
}
