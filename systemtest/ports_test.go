package systemtest

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestAllPortsAreEncrypted checks that every listening port of a server speaks TLS, with two
// exceptions. NBD starts in plaintext, as its protocol requires, but reveals nothing before TLS.
// Gossip accepts only messages that are encrypted with the cluster's key.
func TestAllPortsAreEncrypted(t *testing.T) {
	t.Parallel()
	if _, err := tool.Find("ss"); err != nil {
		t.Skip("needs ss: apt-get install iproute2")
	}
	c := startCluster(t, 1)
	server := c.Servers()[0]
	list, err := tool.NewMachine().Run(t.Context(), tool.Cmd{Name: "ss", Args: []string{"-Htlnp"}})
	c.mustSucceed(err)
	kinds := map[string]int{}
	for line := range strings.Lines(string(list.Stdout)) {
		if !strings.Contains(line, fmt.Sprintf("pid=%d,", server.Pid())) {
			continue
		}
		address := strings.Fields(line)[3]
		switch {
		case canHandshakeTLS(address):
			kinds["TLS"]++
		case isTLSOnlyNBDServer(address):
			kinds["NBD"]++
		case c.isGossipJoinRejected(address):
			kinds["gossip"]++
		default:
			t.Errorf("%s accepts unencrypted connections", address)
		}
	}
	if kinds["TLS"] != 2 || kinds["NBD"] != 1 || kinds["gossip"] != 1 {
		t.Errorf("ports: %v", kinds)
	}
}

func canHandshakeTLS(address string) bool {
	dialer := &net.Dialer{Timeout: 5 * time.Second}
	conn, err := tls.DialWithDialer(dialer, "tcp", address, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2", "http/1.1"}})
	if err != nil {
		return false
	}
	return conn.Close() == nil
}

// isTLSOnlyNBDServer requests the export list in plaintext, and reports whether the peer is an NBD
// server that demands TLS.
func isTLSOnlyNBDServer(address string) bool {
	conn, err := net.DialTimeout("tcp", address, 5*time.Second)
	if err != nil {
		return false
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	greeting := make([]byte, 18)
	if _, err := io.ReadFull(conn, greeting); err != nil || string(greeting[:16]) != "NBDMAGICIHAVEOPT" {
		return false
	}
	// Send the client flags, followed by an NBD_OPT_LIST request.
	if _, err := io.WriteString(conn, "\x00\x00\x00\x03IHAVEOPT\x00\x00\x00\x03\x00\x00\x00\x00"); err != nil {
		return false
	}
	reply := make([]byte, 20) // reply header: magic, option, type, length
	_, err = io.ReadFull(conn, reply)
	return err == nil && string(reply[12:16]) == "\x80\x00\x00\x05" // The type must be NBD_REP_ERR_TLS_REQD.
}

// isGossipJoinRejected reports whether the address rejects a gossip join that lacks the cluster's
// key.
func (c *cluster) isGossipJoinRejected(address string) bool {
	c.t.Helper()
	config := memberlist.DefaultLocalConfig()
	config.Name, config.BindAddr, config.BindPort, config.Logger = "stranger", "127.0.0.1", 0, log.New(io.Discard, "", 0)
	stranger, err := memberlist.Create(config)
	c.mustSucceed(err)
	defer func() { c.mustSucceed(stranger.Shutdown()) }()
	joined, err := stranger.Join([]string{address})
	return err != nil && joined == 0 && stranger.NumMembers() == 1
}
