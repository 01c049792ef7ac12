package drivers

import (
	"math/big"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

const (
	// maxExportName is SMB's limit for a share name ([MS-FSCC] 2.1.6).
	maxExportName = 80
	// nameSeparator occurs in no project or share name, and needs no escaping in SMB or in URLs.
	nameSeparator = "~"
)

// ExportName returns the readable name of a share for ExportSpec.Name, or "" if it can have none.
// The names of two projects never collide, even for a server that ignores case.
func ExportName(project cairn.ProjectID, share string) string {
	name := share
	if project != cairn.DefaultProject || isReservedName(share) {
		name = string(project) + nameSeparator + share
	}
	// The positions of the capital letters distinguish the projects "Web" and "web".
	var capitals big.Int
	for i, c := range project {
		if 'A' <= c && c <= 'Z' {
			capitals.SetBit(&capitals, i, 1)
		}
	}
	if capitals.Sign() != 0 {
		name += nameSeparator + capitals.String()
	}
	if !IsExportName(name) {
		return ""
	}
	return name
}

// IsExportName reports whether a server can offer a share under the name. A trailing dot is not
// allowed, because Windows removes it from paths.
func IsExportName(name string) bool {
	return len(name) <= maxExportName && !strings.HasSuffix(name, ".") && !isReservedName(name) &&
		cairn.CheckName("export", strings.ReplaceAll(name, nameSeparator, "-")) == nil
}

// isReservedName reports whether the name has a meaning for Samba or Windows, or starts like the ID
// of a share or snapshot.
func isReservedName(name string) bool {
	name = strings.ToLower(name)
	if slices.Contains([]string{"global", "globals", "homes", "printers", "pipe", "mailslot", "netlogon", "sysvol"}, name) {
		return true
	}
	shape := strings.Map(func(c rune) rune {
		if strings.ContainsRune("0123456789abcdef", c) {
			return '0'
		}
		return c
	}, name)
	return strings.HasPrefix(shape, "00000000-0000-0000-0000-000000000000") && !strings.Contains(name, nameSeparator)
}
