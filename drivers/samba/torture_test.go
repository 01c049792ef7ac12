package samba_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/testkit/smbtorture"
)

// TestTorture compares the exporter's shares with those of a plain Samba.
func TestTorture(t *testing.T) {
	if os.Getenv("CAIRN_SMBTORTURE") == "" {
		t.Skip("takes minutes: make smbtorture")
	}
	requireSamba(t)
	rule, password := userRule(t, smbtorture.User, cairn.AccessRW)
	e, config := newExporter(t, allowAllGuard{})
	count := 0
	smbtorture.Compare(t, &smbtorture.Server{StateDir: config.StateDir, Password: password, CreateShare: func(string) string {
		count++
		at, err := e.Export(t.Context(), drivers.ExportSpec{
			ID:    drivers.ExportID{Replica: cairn.ReplicaID(fmt.Sprintf("0198c000-0000-7000-8000-%012x", count))},
			Share: cairn.ShareID(fmt.Sprintf("0198c000-0000-7000-8001-%012x", count)),
			Root:  t.TempDir(), Epoch: 1, Rules: []cairn.AccessRule{rule},
		})
		must(t, err)
		return at[0].URL
	}}, freePort(t, config.Port+1))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
