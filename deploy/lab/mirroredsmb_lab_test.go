//go:build lab

package lab_test

import (
	"encoding/json"
	"fmt"
	"testing"
)

// TestLabMirroredSMB is like TestLabMirroredNFS. A failover ends the calls in progress and the locks,
// so each client has its own database, and repeats what has failed.
func TestLabMirroredSMB(t *testing.T) {
	s := newMirroredShare(t, 2)
	s.mayInterruptCalls = true
	s.startOnDirPools("[smb]\n")
	s.create("smb")
	var allowed struct{ Password struct{ Password string } }
	mustSucceed(t, json.Unmarshal([]byte(s.runCLI("access", "allow", s.share, "user", "alice", "rw", "-o", "json")), &allowed))
	var clients []*shareClient
	for i := range 2 {
		dir := s.mount(i, "cifs", "//"+serviceAddress+"/"+s.share, "hard,echo_interval=10,username=alice,password="+allowed.Password.Password)
		clients = append(clients, s.startClient(dir, fmt.Sprintf("file:db%d?vfs=unix-none", i)))
	}
	writer, reader := clients[0], clients[1]
	s.killEachNode(clients, func(node string) {
		writer.expect("write open-"+node+" old", "ok")
		writer.expect("sync open-"+node, "ok")
	}, func(node string) {
		writer.expect("write open-"+node+" new", "ok")
		writer.expect("sync open-"+node, "ok")
		writer.expect("close open-"+node, "ok")
		reader.expect("read open-"+node, "oldnew")
		reader.expect("close open-"+node, "ok")
	})
	s.stopAndCheck(writer, reader)
}
