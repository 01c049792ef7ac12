package ganesha_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func (n *nativeFixture) exportByName(name string) cairn.ExportLocation {
	n.Helper()
	n.spec.Name = name
	at, err := n.e.Export(n.ctx, n.spec)
	n.requireNoError(err)
	if len(at) != 2 || !at[0].Preferred || at[1].Preferred || !strings.HasSuffix(at[1].URL, "/srv/cairn/"+name) {
		n.Fatalf("locations = %v, want the ID and then the name", at)
	}
	n.expectFileContent(at[0], "hello", "world")
	return at[1]
}

func TestNameFollowsItsShare(t *testing.T) {
	n := newNativeFixture(t)
	docs := n.exportByName("web~docs")
	n.expectFileContent(docs, "hello", "world")

	other := n.spec
	other.ID.Replica, other.Share, other.Root = "0198c000-0000-7000-8000-0000000000a2", "0198c000-0000-7000-8000-0000000000b2", t.TempDir()
	n.requireNoError(os.WriteFile(filepath.Join(other.Root, "hello"), []byte("other"), 0o644))
	n.mustExport(other)
	n.expectReadError(docs, "NFS4ERR_NOENT") // Two shares claim the name.
	old := n.exportByName("old")
	n.expectFileContent(old, "hello", "world")
	n.expectFileContent(docs, "hello", "other")

	other.Rules = []cairn.AccessRule{{ID: "r2", Kind: cairn.AccessIP, Who: "127.0.0.9", Level: cairn.AccessRW, State: cairn.RuleActive}}
	n.mustExport(other)
	n.expectReadError(docs, "NFS4ERR_NOENT", "NFS4ERR_ACCESS")
	root := cairn.ExportLocation{URL: strings.TrimSuffix(old.URL, "/cairn/old")}
	out, err := exec.CommandContext(n.ctx, "nfs-ls", n.libnfsURL(root, "cairn")).CombinedOutput()
	if err != nil || !strings.Contains(string(out), " old") || strings.Contains(string(out), "web~docs") {
		t.Errorf("nfs-ls: %v; want only the names that the client may mount:\n%s", err, out)
	}

	n.requireNoError(n.e.Fence(n.ctx, replicaID, n.spec.Epoch+1))
	n.expectReadError(old, "NFS4ERR_NOENT")
}
