package nfs

import (
	"bytes"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
)

const header = `# Written by Cairn and read by exportfs. Do not edit: changes are undone. Use "cairn access allow" and "deny".
`

// grant identifies one line of the kernel's export table by its path and client.
type grant struct {
	path, client string
}

// table is an export table: it maps each grant to its sorted options.
type table map[grant][]string

// desiredTable returns the export table for the served entries and their aliases, except the
// suspended ones.
func desiredTable(served map[string]record.Entry, aliases aliasTable, suspended map[string]bool, root string, squash Squash) (table, error) {
	t := make(table)
	for name, entry := range served {
		if suspended[name] {
			continue
		}
		clients, err := record.Clients(entry.Spec.Rules, record.ReadOnly(entry.Spec))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		fsids := map[string]string{name: name} // by last element of the path
		if aliases[entry.Spec.Name] == (alias{share: name, isServed: true}) {
			fsids[entry.Spec.Name] = aliasFSID(name, entry.Spec.Name)
		}
		for element, fsid := range fsids {
			for _, c := range clients {
				t[grant{filepath.Join(root, element), c.String()}] = grantOptions(fsid, c.Level, squashOptions(entry.Spec.Squash, squash))
			}
		}
	}
	return t, nil
}

// grantOptions returns the sorted export options of one grant.
//
// "mountpoint" exports the path only while it is mounted, so that a reboot or failed mount never
// exposes the empty directory as a share. "no_subtree_check" keeps file handles independent of file
// names; a whole file system needs no subtree check.
func grantOptions(fsid string, level cairn.AccessLevel, squash []string) []string {
	list := []string{"fsid=" + fsid, "mountpoint", "no_subtree_check", "sec=sys", "sync", string(level)}
	list = append(list, squash...)
	slices.Sort(list)
	return list
}

// squashOptions returns the exports(5) options for a share's squash setting, or for the node's if
// the share has none. It omits the IDs of the nobody user, which are the default and which exportfs
// does not print.
func squashOptions(share cairn.Squash, node Squash) []string {
	var list []string
	switch share.Mode {
	case "":
		return node.exportOptions()
	case cairn.SquashNone:
		return SquashNone.exportOptions()
	case cairn.SquashRoot:
		list = SquashRoot.exportOptions()
	default:
		list = SquashAll.exportOptions()
	}
	for _, who := range []struct {
		option string
		id     uint32
	}{{anonUID, share.UID}, {anonGID, share.GID}} {
		if who.id != cairn.Nobody {
			list = append(list, fmt.Sprintf("%s%d", who.option, who.id))
		}
	}
	return list
}

const anonUID, anonGID = "anonuid=", "anongid="

func (s Squash) exportOptions() []string {
	if s == SquashAll {
		return []string{"root_squash", "all_squash"}
	}
	return []string{string(s), "no_all_squash"}
}

// renderExportsFile returns the complete contents of the exports file.
func renderExportsFile(r *record.Record, aliases aliasTable, t table) []byte {
	var out bytes.Buffer
	out.WriteString(header)
	out.Write(r.Lines())
	out.Write(aliases.lines())
	last := ""
	for _, g := range slices.SortedFunc(maps.Keys(t), compareGrants) {
		if g.path != last {
			if last != "" {
				out.WriteByte('\n')
			}
			out.WriteString(g.path)
			last = g.path
		}
		fmt.Fprintf(&out, " %s(%s)", g.client, strings.Join(t[g], ","))
	}
	if last != "" {
		out.WriteByte('\n')
	}
	return out.Bytes()
}

func compareGrants(a, b grant) int {
	if c := strings.Compare(a.path, b.path); c != 0 {
		return c
	}
	return strings.Compare(a.client, b.client)
}

// parseExportfs parses the output of "exportfs -s". It returns only the entries below root, all of
// which belong to this exporter.
func parseExportfs(output []byte, root string) (table, error) {
	t := make(table)
	for _, row := range strings.Split(strings.TrimSpace(string(output)), "\n") {
		fields := strings.Fields(row)
		if len(fields) == 0 || !strings.HasPrefix(fields[0], root+"/") {
			continue
		}
		client, opts, ok := strings.Cut(fields[len(fields)-1], "(")
		if len(fields) != 2 || !ok || !strings.HasSuffix(opts, ")") {
			return nil, fmt.Errorf("exportfs: not understood: %q", row)
		}
		list := strings.Split(strings.TrimSuffix(opts, ")"), ",")
		for i, option := range list {
			list[i] = anonIDToUnsigned(option)
		}
		slices.Sort(list)
		t[grant{fields[0], client}] = list
	}
	return t, nil
}

// anonIDToUnsigned converts a negative anonuid or anongid option back to its unsigned value.
// exportfs prints IDs as signed 32-bit integers (utils/exportfs/exportfs.c, dump, nfs-utils 2.6 to
// 2.8).
func anonIDToUnsigned(option string) string {
	name, id, _ := strings.Cut(option, "=")
	if name+"=" != anonUID && name+"=" != anonGID {
		return option
	}
	if n, err := strconv.ParseInt(id, 10, 32); err == nil && n < 0 {
		return fmt.Sprintf("%s=%d", name, uint32(n))
	}
	return option
}

// hasGrant reports whether the table has the grant with all these options, and with no other
// anonuid or anongid.
func (t table) hasGrant(g grant, options []string) bool {
	have, ok := t[g]
	return ok && !slices.ContainsFunc(options, func(o string) bool { return !slices.Contains(have, o) }) &&
		!slices.ContainsFunc(have, func(o string) bool { return isCustomAnonID(o) && !slices.Contains(options, o) })
}

// isCustomAnonID reports whether the option maps squashed users to an ID other than the default,
// cairn.Nobody.
func isCustomAnonID(option string) bool {
	id, ok := strings.CutPrefix(option, anonUID)
	if !ok {
		id, ok = strings.CutPrefix(option, anonGID)
	}
	return ok && id != strconv.FormatUint(uint64(cairn.Nobody), 10)
}

// change is one exportfs invocation, which adds or removes several lines of the export table.
type change struct {
	options string // export options; "" removes the grants
	grants  []grant
}

// maxGrants is the maximum number of client:path pairs on one exportfs command line.
const maxGrants = 200

// diffTables returns the exportfs changes that turn the current table into the desired one.
// Additions come before removals, so a client whose rule is only rewritten never loses access.
func diffTables(have, want table) []change {
	groups := make(map[string][]grant)
	for g, opts := range want {
		if !have.hasGrant(g, opts) {
			key := strings.Join(opts, ",")
			groups[key] = append(groups[key], g)
		}
	}
	var list []change
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		list = appendExportfsCalls(list, key, groups[key])
	}
	var removed []grant
	for g := range have {
		if _, ok := want[g]; !ok {
			removed = append(removed, g)
		}
	}
	return appendExportfsCalls(list, "", removed)
}

func appendExportfsCalls(list []change, options string, grants []grant) []change {
	slices.SortFunc(grants, compareGrants)
	for chunk := range slices.Chunk(grants, maxGrants) {
		list = append(list, change{options, chunk})
	}
	return list
}

// exportfsArgs returns the exportfs arguments for the change. With -i, exportfs ignores all exports
// files, so other exports are not affected.
func (c change) exportfsArgs() []string {
	args := []string{"-u"}
	if c.options != "" {
		args = []string{"-i", "-o", c.options}
	}
	for _, g := range c.grants {
		args = append(args, formatGrant(g))
	}
	return args
}

// formatGrant returns client:path, with an IPv6 client in brackets.
func formatGrant(g grant) string {
	client := g.client
	if addr, length, network := strings.Cut(client, "/"); strings.Contains(client, ":") {
		client = "[" + addr + "]"
		if network {
			client += "/" + length
		}
	}
	return client + ":" + g.path
}
