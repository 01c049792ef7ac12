package samba

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
)

// modules are the options that Samba applies when a client connects, so a change disconnects the
// share's clients.
type modules struct{ hasForkFiles, hasRecycleBin bool }

// selectModules returns the modules of an export. It reads the share's disk.
func selectModules(spec drivers.ExportSpec) (modules, error) {
	_, err := unix.Getxattr(spec.Root, forksTag, nil)
	if err != nil && !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.ENOTSUP) {
		return modules{}, fmt.Errorf("root: read %s: %w", forksTag, err)
	}
	return modules{hasForkFiles: err == nil || spec.SMB.HasLargeForks, hasRecycleBin: spec.SMB.RecycleDays > 0}, nil
}

// renderOptions returns the smb.conf lines for the share's options. It omits none that can change,
// because a process that reloads a share in use would keep the old value.
func (t settings) renderOptions() string {
	// recycle follows streams_xattr, so that it sees no streams. It precedes acl_xattr, which
	// repeats a denied deletion as root in another working directory.
	objects := []string{"shadow_copy2", "fruit", "streams_xattr", "acl_xattr"}
	if t.modules.hasRecycleBin {
		objects = []string{"shadow_copy2", "fruit", "streams_xattr", "recycle", "acl_xattr"}
	}
	forks, vetoed := "stream", ""
	if t.modules.hasForkFiles { // These files have no access list, so no client may open them.
		forks, vetoed = "file", "/"+forkPrefix+"*/"
	}
	text := fmt.Sprintf(`	vfs objects = %s
	fruit:metadata = stream
	fruit:resource = %s
	fruit:convert_adouble = %[3]t
	fruit:veto_appledouble = no
	delete veto files = %[3]t
	veto files = %s
	fruit:time machine = %t
`, strings.Join(objects, " "), forks, t.modules.hasForkFiles, vetoed, t.hasTimeMachine)
	if t.modules.hasRecycleBin {
		text += recycleSettings
	}
	return text
}

// stopJobs stops the background work on the exports, and waits until it has closed their files.
func (e *Exporter) stopJobs(ctx context.Context, ids ...drivers.ExportID) error {
	return errors.Join(e.conversions.stop(ctx, ids...), e.recycling.stop(ctx, ids...))
}
