// Package version detects the versions of the installed storage tools and compares them with the
// versions that Cairn was tested with. Handling the differences between versions is up to the
// drivers.
package version

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Tool describes a program, or a package of programs that share one version.
type Tool struct {
	Name string // name shown to operators
	// Ask is the command that prints the version.
	Ask tool.Cmd
	// Tested are the versions that Cairn was tested with, oldest first. "2.3" stands for every
	// 2.3.x.
	Tested []string
}

// Ganesha returns the Tool that checks the version of an NFS-Ganesha binary, given its name or
// path. As for all tools in this package, the tested versions are those of Debian 12 and 13.
func Ganesha(binary string) Tool {
	return Tool{Name: "NFS-Ganesha", Ask: tool.Cmd{Name: binary, Args: []string{"-v"}}, Tested: []string{"4.3", "6.5"}}
}

// Samba describes the SMB server with the given name or path.
func Samba(binary string) Tool {
	return Tool{Name: "Samba", Ask: tool.Cmd{Name: binary, Args: []string{"--version"}}, Tested: []string{"4.17", "4.22"}}
}

// NFSUtils describes nfs-utils. It queries mount.nfs, because exportfs and rpc.mountd do not print
// their version.
func NFSUtils() Tool {
	return Tool{Name: "nfs-utils", Ask: tool.Cmd{Name: "mount.nfs", Args: []string{"-V"}}, Tested: []string{"2.6", "2.8"}}
}

// NFTables describes nft, the packet filter's tool.
func NFTables() Tool {
	return Tool{Name: "nftables", Ask: tool.Cmd{Name: "nft", Args: []string{"--version"}}, Tested: []string{"1.0", "1.1"}}
}

// Btrfs describes btrfs-progs.
func Btrfs() Tool {
	return Tool{Name: "btrfs-progs", Ask: tool.Cmd{Name: "btrfs", Args: []string{"--version"}}, Tested: []string{"6.2", "6.14"}}
}

// ZFS describes OpenZFS.
func ZFS() Tool {
	return Tool{Name: "OpenZFS", Ask: tool.Cmd{Name: "zfs", Args: []string{"version"}}, Tested: []string{"2.1", "2.3"}}
}

// LVM describes the lvm2 tools.
func LVM() Tool {
	return Tool{Name: "LVM", Ask: tool.Cmd{Name: "lvm", Args: []string{"version"}}, Tested: []string{"2.03.16", "2.03.31"}}
}

// Restic describes the backup tool restic.
func Restic() Tool {
	return Tool{Name: "restic", Ask: tool.Cmd{Name: "restic", Args: []string{"version"}}, Tested: []string{"0.14", "0.18"}}
}

// AtLeast reports whether version is equal to or newer than other, such as "0.15".
func AtLeast(version, other string) bool { return compareVersions(version, other) >= 0 }

var versionPattern = regexp.MustCompile(`[0-9]+(\.[0-9]+)+`)

// Read runs the tool and returns its version, such as "2.1.11". It returns the runner's error, or
// cairn.ErrNotSupported if the output contains no version.
func (t Tool) Read(ctx context.Context, run tool.Runner) (string, error) {
	result, err := run.Run(ctx, t.Ask)
	if err != nil {
		return "", fmt.Errorf("version of %s: %w", t.Name, err)
	}
	found := versionPattern.FindString(string(result.Stdout) + string(result.Stderr))
	if found == "" {
		return "", fmt.Errorf("version of %s: %s prints no version number: %w", t.Name, t.Ask, cairn.ErrNotSupported)
	}
	return found, nil
}

// Note returns a message for the operator if version is outside the tested range, and "" otherwise.
func (t Tool) Note(version string) string {
	oldest, newest := t.Tested[0], t.Tested[len(t.Tested)-1]
	switch {
	case compareVersions(version, oldest) < 0:
		return fmt.Sprintf("%s %s is older than %s, the oldest version that Cairn was tested with", t.Name, version, oldest)
	case compareVersions(version, newest) > 0:
		return fmt.Sprintf("%s %s is newer than %s, the newest version that Cairn was tested with", t.Name, version, newest)
	}
	return ""
}

// compareVersions compares two dotted versions, using only as many components as tested has.
func compareVersions(version, tested string) int {
	a, b := strings.Split(version, "."), strings.Split(tested, ".")
	return slices.CompareFunc(a[:min(len(a), len(b))], b, func(a, b string) int {
		x, _ := strconv.Atoi(a) // Components consist of digits only, so Atoi's error can be ignored.
		y, _ := strconv.Atoi(b)
		return cmp.Compare(x, y)
	})
}
