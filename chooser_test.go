package cairn_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"
)

// TestOnlyThePolicyChoosesTheActiveReplica fails if a command that moves the active role gets its
// target outside of internal/policy.
func TestOnlyThePolicyChoosesTheActiveReplica(t *testing.T) {
	targetFields := map[string]string{
		"PromoteShare": "Replica", "MemberPromotion": "Replica", "Failover": "Replica", "ReuniteShareServer": "Replica", "ChangeMirrors": "Successor",
	}
	exceptions := map[string]string{
		"rpc/server/replicas.go":            "a request names the replica, or policy.Roles.Rank does",
		"rpc/server/grouppromotion.go":      "a request names the node, or policy.NodeForGroup does",
		"actors/replica/mirror_cluster.go":  "the mirror passes on the result of policy.Roles.Successor",
		"actors/replica/mirror_handover.go": "the actor passes on the result of policy.Roles.Successor",
		"actors/replica/disk_restore.go":    "only the standby with the newest data may replace a restored disk",
	}
	used := make(map[string]bool)
	for file := range importsByFile(t) {
		path := filepath.ToSlash(file)
		if strings.HasPrefix(path, "internal/policy/") || strings.HasPrefix(path, "internal/testkit/") {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(parsed) {
			if command, field := describeCommandLiteral(node); field[targetFields[command]] {
				if used[path] = true; exceptions[path] == "" {
					t.Errorf("%s chooses the target of fsm.%s: ask internal/policy instead", path, command)
				}
			}
		}
	}
	for path := range exceptions {
		if !used[path] {
			t.Errorf("%s needs no exception", path)
		}
	}
}

// describeCommandLiteral returns the type and the fields of a literal such as fsm.T{A: 1}.
func describeCommandLiteral(node ast.Node) (name string, fields map[string]bool) {
	literal, ok := node.(*ast.CompositeLit)
	if !ok {
		return "", nil
	}
	kind, ok := literal.Type.(*ast.SelectorExpr)
	if !ok {
		return "", nil
	}
	if pkg, ok := kind.X.(*ast.Ident); !ok || pkg.Name != "fsm" {
		return "", nil
	}
	fields = make(map[string]bool)
	for _, element := range literal.Elts {
		if pair, ok := element.(*ast.KeyValueExpr); ok {
			if key, ok := pair.Key.(*ast.Ident); ok {
				fields[key.Name] = true
			}
		}
	}
	return kind.Sel.Name, fields
}
