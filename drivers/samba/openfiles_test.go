package samba_test

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestRemovedVersionLeavesLiveFilesOpen(t *testing.T) {
	const old = "@GMT-2026.12.23-08.00.00/"
	for name, test := range map[string]struct{ command, busy, want string }{
		"same file": {"open " + old + "plan", "plan", "SHARING_VIOLATION"},
		// After a failed copy, smbclient disconnects by itself.
		"during copy": {"get " + old + "huge /dev/null", "huge", "FILE_CLOSED"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestShare(t)
			version := s.spec
			version.ID.Snapshot, version.Root, version.Rules = "0198c000-0000-7000-8000-0000000000c1", t.TempDir(), nil
			version.Version = time.Date(2026, 12, 23, 8, 0, 0, 0, time.UTC).UnixNano()
			for _, root := range []string{s.spec.Root, version.Root} {
				must(t, os.WriteFile(filepath.Join(root, "plan"), nil, 0o666))
				must(t, os.WriteFile(filepath.Join(root, "huge"), nil, 0o666))
			}
			must(t, os.Truncate(filepath.Join(version.Root, "huge"), 1<<40))
			s.mustExport(version)
			s.spec.Address = netip.MustParsePrefix("127.0.0.2/8") // It has a configuration file of its own.
			s.at = s.mustExport(s.spec)[0]

			var out strings.Builder
			client := s.smbclientCommand()
			client.Stdout, client.Stderr = &out, &out
			in, err := client.StdinPipe()
			must(t, err)
			must(t, client.Start())
			fmt.Fprintln(in, "open plan")
			s.waitUntilOpen("plan")
			fmt.Fprintln(in, test.command)
			s.waitUntilOpen(old + test.busy)

			must(t, s.e.Unexport(t.Context(), version.ID))
			rename := s.runSMBClient("rename plan other")
			must(t, in.Close())
			if err := client.Wait(); !strings.Contains(out.String()+rename, test.want) {
				t.Errorf("the client got %q (%v), and a rename of its file %q; want %s", &out, err, rename, test.want)
			}
		})
	}
}
