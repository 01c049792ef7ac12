package server

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
)

// TestSecurityDocMatchesMethodPolicies checks that the table at the end of docs/security.md matches
// the methods table. With -rewrite, it regenerates the table.
func TestSecurityDocMatchesMethodPolicies(t *testing.T) {
	const file, begin = "../../docs/security.md", "| call | least role |"
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	prose, _, found := strings.Cut(string(page), begin)
	if !found {
		t.Fatalf("%s: has no table that begins with %q", file, begin)
	}
	want := prose + begin + " bound to a project |\n|---|---|---|\n" + securityTableRows()
	if flag.Lookup("rewrite").Value.String() == "true" {
		err = os.WriteFile(file, []byte(want), 0o644)
	} else if want != string(page) {
		t.Errorf("%s: is out of date; run: go test ./rpc/server -run SecurityDoc -rewrite", file)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// securityTableRows returns one Markdown table row for each method, sorted by service and name.
func securityTableRows() string {
	var rows strings.Builder
	for _, method := range slices.Sorted(maps.Keys(methods)) {
		bound := "yes"
		if methods[method].scope == scopeCluster {
			bound = "no"
		}
		name := strings.ReplaceAll(strings.TrimPrefix(method[1:], "cairn.v1."), "/", ".")
		fmt.Fprintf(&rows, "| `%s` | %s | %s |\n", name, cmp.Or(methods[method].minRole, "none"), bound)
	}
	return rows.String()
}
