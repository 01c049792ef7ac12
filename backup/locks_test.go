package backup

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/actors/saver"
)

func TestUnreadableLockPreventsUnlock(t *testing.T) {
	r := newRepository(t)
	holdLock(t, r)()
	must(t, os.WriteFile(r.Location+"/locks/"+strings.Repeat("a", 64), nil, 0o600))
	bin := wrapRestic(t, `case "$*" in *" lock aaaaaaaa"*) test -e $bin/readable || exit 1;; esac`)
	if _, err := r.removeDeadLocks(t.Context()); err == nil {
		t.Error("a lock that cannot be read counts as absent")
	}
	must(t, os.WriteFile(bin+"/readable", nil, 0o600))
	if locks, err := r.removeDeadLocks(t.Context()); len(locks) > 0 || err != nil {
		t.Errorf("beside an empty lock file: %+v, %v", locks, err)
	}
}

func TestBackupReportsLockThatItWaitsFor(t *testing.T) {
	for name, test := range map[string]struct{ lock, want string }{
		"a node has died": {
			`{"time":"2999-01-01T00:00:00Z","exclusive":true,"hostname":"n1"}`,
			`the lock of host "n1" on repository offsite (if that machine has failed, until about 2999-01-01T00:40:00Z)`,
		},
		"only restic sees the lock": {`{"time":"2999-01-01T00:00:00Z","hostname":"n1"}`, "a lock on repository offsite"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, "docs")
			// A real lock would have this machine's name.
			wrapRestic(t, `case "$*" in *" backup "*) exit 11;; *" locks") echo a; exit;; *" lock a") echo '`+test.lock+`'; exit;; esac`)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var got string
			_, err := c.owner.store.Save(ctx, saver.Job{Share: c.View().Share("docs"), Repository: c.r.Name, ReportWait: func(what string) {
				if strings.Contains(what, "lock") {
					got = what
					cancel()
				}
			}})
			if got != test.want || !errors.Is(err, context.Canceled) {
				t.Errorf("the backup waits for %q, and returns %v", got, err)
			}
		})
	}
}
