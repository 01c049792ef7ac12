package samba_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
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
	smbtorture.Compare(t, &smbtorture.Server{StateDir: config.StateDir, Password: password, CreateShare: func(name string) string {
		count++
		at, err := e.Export(t.Context(), drivers.ExportSpec{
			ID:    drivers.ExportID{Replica: cairn.ReplicaID(fmt.Sprintf("0198c000-0000-7000-8000-%012x", count))},
			Share: cairn.ShareID(fmt.Sprintf("0198c000-0000-7000-8001-%012x", count)),
			Root:  t.TempDir(), Epoch: 1, Rules: []cairn.AccessRule{rule},
			SMB: cairn.SMBOptions{HasLargeForks: strings.Contains(name, smbtorture.AppleSuite)},
		})
		must(t, err)
		return at[0].URL
	}}, freePort(t, config.Port+1))
	t.Run("TimeMachine", testTimeMachine)
}

// testTimeMachine checks the capability that Time Machine requires (full sync, 4). smbtorture
// reports it only as a deviation.
func testTimeMachine(t *testing.T) {
	s := newTestShare(t)
	s.spec.SMB.HasTimeMachine = true
	s.mustExport(s.spec)
	out, err := exec.CommandContext(t.Context(), "smbtorture", s.smbclientCommand("--basedir="+t.TempDir(), "vfs.fruit.SMB2/CREATE context AAPL").Args[1:]...).CombinedOutput()
	if !strings.Contains(string(out), "unexpected vol_caps: 4") {
		t.Errorf("the share does not offer Time Machine: %s: %v", out, err)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
