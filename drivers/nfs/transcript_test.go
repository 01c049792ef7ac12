package nfs

import (
	"errors"
	"math"
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// TestReplayToolTranscript replays the recorded output of the real tools, including their failures.
func TestReplayToolTranscript(t *testing.T) {
	text, err := os.ReadFile("testdata/tools.txt")
	if err != nil {
		t.Fatal(err)
	}
	recorded, err := transcript.Parse(string(text))
	if err != nil {
		t.Fatal(err)
	}
	runAllToolCommands(t, transcript.NewPlayer(t, recorded, nil), func() {}, func() {})
}

// runAllToolCommands runs every command that the exporter uses, and some that fail. The lab records
// the output. The hold function keeps the mount busy until the release function is called.
func runAllToolCommands(t *testing.T, run tool.Runner, hold, release func()) {
	k := kernel{run: run}
	other := grant{"/srv/cairn/" + string(snapshotID), "10.0.0.0/8"}
	ro, rw := grantOptions(string(shareID), cairn.AccessRO, SquashNone.exportOptions()), grantOptions(string(shareID), cairn.AccessRW, SquashNone.exportOptions())
	frozen := grantOptions(string(snapshotID), cairn.AccessRO, SquashAll.exportOptions())
	// Test edge cases: the largest user and group IDs, and the all-zero addresses that can result
	// from splitting a network.
	squashed := grantOptions(string(shareID), cairn.AccessRO, squashOptions(cairn.Squash{Mode: cairn.SquashAll, UID: math.MaxUint32 - 1, GID: 1 << 31}, SquashNone))
	everybody := table{
		{sharePath, "0.0.0.0/1"}: rw, {sharePath, "128.0.0.0/1"}: rw, {sharePath, "::/1"}: ro, {sharePath, "8000::/1"}: squashed,
		{sharePath, "0.0.0.0"}: ro, {sharePath, "::"}: ro, {sharePath, "fd00::2/127"}: ro, other: frozen,
	}
	for i, want := range []table{
		{},
		{{sharePath, "10.0.0.7"}: rw, {sharePath, "10.1.0.0/16"}: ro, {sharePath, "fd00::/64"}: rw, {sharePath, "fd00:1::7"}: ro},
		everybody,
		everybody,
		{other: grantOptions(string(snapshotID), cairn.AccessRO, SquashRoot.exportOptions())},
		{},
	} {
		if _, err := k.applyExportTable(t.Context(), "/srv/cairn", want); err != nil {
			t.Errorf("table %d: %v", i, err)
		}
	}

	// For an unresolvable host, exportfs exits with 0 and does nothing.
	_, err := k.applyExportTable(t.Context(), "/srv/cairn", table{{sharePath, "no-such-host.invalid"}: rw})
	if !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "Failed to resolve") {
		t.Errorf("applyTable(unresolvable host) = %v; want cairn.ErrUnavailable with exportfs's message", err)
	}

	expectFailure := func(what string, err error) {
		t.Helper()
		var exit *tool.ExitError
		if !errors.As(err, &exit) || isBusy(err) {
			t.Errorf("%s: %v; want an exit error that is not classified as busy", what, err)
		}
	}
	_, err = run.Run(t.Context(), tool.Cmd{Name: "exportfs", Args: change{grants: []grant{other}}.exportfsArgs()})
	expectFailure("take away what is not granted", err)
	expectFailure("mount what does not exist", k.bindMount(t.Context(), "/srv/no-such-root", sharePath))
	if err := k.bindMount(t.Context(), "/srv/root", sharePath); err != nil {
		t.Error(err)
	}
	umount := tool.Cmd{Name: "umount", Args: []string{"-i", sharePath}}
	hold()
	if _, err := run.Run(t.Context(), umount); !isBusy(err) {
		t.Errorf("unmount of a busy mount: %v; want busy", err)
	}
	release()
	if _, err := run.Run(t.Context(), umount); err != nil {
		t.Error(err)
	}
	_, err = run.Run(t.Context(), umount)
	expectFailure("unmount what is not mounted", err)
}
