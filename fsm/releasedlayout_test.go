package fsm

import (
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// TestReleasedLayoutsAreFrozen compares the commands and rows of a released command version with
// those of its release. Unlike the golden bytes, it covers the fields with a since tag. It also
// rejects a new command or field that claims a released version: the leader would send it to nodes
// of that release, which cannot decode it.
//
// A golden file changes only if a Go name does. The file of a version includes all earlier ones.
func TestReleasedLayoutsAreFrozen(t *testing.T) {
	for release, version := range map[string]uint32{"0.3.0": 8, "0.4.0": 9, "0.5.0": 10} {
		data, err := os.ReadFile(fmt.Sprintf("testdata/layout-v%d.txt", version))
		if err != nil {
			t.Fatal(err)
		}
		current := layoutListing{version, map[string]bool{}}
		current.describe(reflect.TypeFor[Meta]())
		for op, construct := range ops {
			if c := construct(); Version(c) <= version {
				current.lines[fmt.Sprintf("op %03d %s since %d", op, current.describe(reflect.TypeOf(c).Elem()), Version(c))] = true
			}
		}
		for _, table := range newView().tables() {
			// Tables have no version, so the file selects them. To record a release, start with an
			// empty file, which selects all.
			if prefix := fmt.Sprintf("table %s ", table.name); len(data) == 0 || strings.Contains(string(data), "\n"+prefix) {
				current.lines[prefix+current.describe(rowType(table))] = true
			}
		}
		for line := range strings.Lines(string(data)) {
			if line = strings.TrimSpace(line); !current.lines[line] {
				t.Errorf("changed or removed since release %s: %s", release, line)
			}
			delete(current.lines, line)
		}
		if added := slices.Sorted(maps.Keys(current.lines)); len(added) > 0 {
			t.Errorf("release %s lacks these layouts; additions need a command version above %d:\n%s", release, version, strings.Join(added, "\n"))
		}
	}
}

// layoutListing has a line for each command, table and struct of a command version.
type layoutListing struct {
	version uint32
	lines   map[string]bool
}

// describe returns the name of an encoded type, and adds a line for each struct in it.
func (l layoutListing) describe(typ reflect.Type) string {
	switch typ.Kind() {
	case reflect.Pointer:
		return "*" + l.describe(typ.Elem())
	case reflect.Slice:
		return "[]" + l.describe(typ.Elem())
	case reflect.Struct:
		var fields []string
		for position, f := range layoutOf(typ).fields {
			if f.since > l.version {
				continue
			}
			field := typ.FieldByIndex(f.index)
			text := fmt.Sprintf("%d %s %s", position, field.Name, l.describe(field.Type))
			if f.since > 0 {
				text += fmt.Sprint(" since ", f.since)
			}
			fields = append(fields, text)
		}
		l.lines[fmt.Sprintf("type %s {%s}", typ, strings.Join(fields, "; "))] = true
		return typ.String()
	default:
		return typ.Kind().String()
	}
}
