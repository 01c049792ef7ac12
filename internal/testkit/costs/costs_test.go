package costs

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the generated table in DESIGN.md")

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestEveryTaskKindDeclaresItsCost(t *testing.T) {
	kinds := regexp.MustCompile(`TaskKind = "(.+?)"`).FindAllStringSubmatch(readFile(t, "../../../task.go"), -1)
	if len(kinds) == 0 {
		t.Fatal("task.go has no kinds")
	}
	for _, kind := range kinds {
		if !slices.ContainsFunc(declarations(), func(d declaration) bool { return d.name == kind[1] && (d.on != 0 || d.note != "") }) {
			t.Errorf("%s: declare its cost in declarations.go, and measure it in TestCosts", kind[1])
		}
	}
}

// renderTable joins adjacent declarations that differ only in their names.
func renderTable() string {
	table := "| operation | fixtures | data read and written | overhead | while hosts wait | note |\n|---|---|---|---|---|---|\n"
	var names []string
	all := declarations()
	for i, d := range all {
		if !strings.Contains(d.name, " ") {
			d.name = "`" + d.name + "`"
		}
		names = append(names, d.name)
		if i+1 < len(all) && all[i+1] == (declaration{all[i+1].name, d.on, d.limits, d.note}) {
			continue
		}
		cells := strings.ReplaceAll(fmt.Sprintf("%s | %s | %s | %s", d.on, d.data, d.overhead, d.waiting), Base.String(), "-")
		if d.on == 0 {
			cells = "not measured | | |"
		}
		table += fmt.Sprintf("| %s | %s | %s |\n", strings.Join(names, ", "), cells, d.note)
		names = nil
	}
	return table
}

func TestCostsAreDocumented(t *testing.T) {
	const path = "DESIGN.md"
	page := readFile(t, path)
	old, want := regexp.MustCompile(`(?m)^\| operation \|.*\n(\|.*\n)+`).FindString(page), renderTable()
	if old == want {
		return
	}
	if !*rewrite {
		t.Fatal("DESIGN.md is outdated; run: go test ./internal/testkit/costs -rewrite")
	}
	if err := os.WriteFile(path, []byte(strings.Replace(page, old, want, 1)), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestCheckFindsUndeclaredCosts(t *testing.T) {
	base, tenfold := Counts{DataRead: 4 << 20}, Counts{DataRead: 40 << 20}
	for name, c := range map[string]struct {
		operation string
		variant   Dimensions
		cost      *Cost // nil if it was not measured
		want      string
	}{
		"declared growth":      {"move", Data, &Cost{Total: tenfold}, "<nil>"},
		"background work":      {"move", Size, &Cost{Total: noise()}, "<nil>"},
		"data times snapshots": {"move", Snapshots, &Cost{Total: tenfold}, "move: bytes of data read in total"},
		"quadratic growth":     {"move", Data, &Cost{Total: Counts{DataRead: 400 << 20}}, "more than linear"},
		"hosts wait for it":    {"move", Data, &Cost{Total: tenfold, Waiting: tenfold}, "while hosts wait"},
		"syncs":                {"extend", Snapshots, &Cost{Total: Counts{Syncs: 1000}}, "extend: syncs"},
		"no declaration":       {"defragment", Base, &Cost{}, "has no declaration"},
		"no measurement":       {"move", Volumes, nil, "was not measured"},
	} {
		t.Run(name, func(t *testing.T) {
			measured := map[Dimensions]map[string]Cost{}
			for _, variant := range Variants() {
				measured[variant] = map[string]Cost{}
				for _, d := range declarations() {
					if d.on&Ext4 != 0 {
						measured[variant][d.name] = Cost{Total: base}
					}
				}
			}
			if delete(measured[c.variant], c.operation); c.cost != nil {
				measured[c.variant][c.operation] = *c.cost
			}
			if got := fmt.Sprint(Check(Ext4, measured)); !strings.Contains(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
