// Rowlint reports code that compares rows by pointer. Two reads of one row may return different
// pointers, depending on the node's row cache. Such code passes most tests, but in the state
// machine it would let the states of nodes diverge.
package main

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"

	"golang.org/x/tools/go/analysis"
	"golang.org/x/tools/go/analysis/singlechecker"
)

func main() { singlechecker.Main(newAnalyzer()) }

func newAnalyzer() *analysis.Analyzer {
	return &analysis.Analyzer{Name: "rowlint", Doc: "report comparisons of pointers to rows", Run: func(pass *analysis.Pass) (any, error) {
		for _, file := range pass.Files {
			for node := range ast.Preorder(file) {
				if containsRowPointer(comparedType(pass.TypesInfo, node)) {
					pass.Reportf(node.Pos(), "pointers to rows are compared: compare their IDs or their content")
				}
			}
		}
		return nil, nil
	}}
}

// comparedType returns the type of the values that the syntax node compares, or nil.
func comparedType(info *types.Info, node ast.Node) types.Type {
	switch n := node.(type) {
	case *ast.BinaryExpr:
		if _, literal := ast.Unparen(n.Y).(*ast.CompositeLit); (n.Op == token.EQL || n.Op == token.NEQ) && !literal && !info.Types[n.Y].IsNil() {
			return info.TypeOf(n.Y)
		}
	case *ast.SwitchStmt:
		return info.TypeOf(n.Tag)
	case *ast.MapType:
		return info.TypeOf(n.Key)
	case *ast.Ident:
		if f, ok := info.Uses[n].(*types.Func); ok && slices.Contains([]string{"slices.Contains", "slices.Index", "slices.Compact", "slices.Equal"}, f.FullName()) {
			return info.Instances[n].TypeArgs.At(1)
		}
	}
	return nil
}

// containsRowPointer reports whether t is a pointer to a type of the root package, which defines
// the rows, or a struct that contains one.
func containsRowPointer(t types.Type) bool {
	if t == nil {
		return false
	}
	switch t := t.Underlying().(type) {
	case *types.Pointer:
		named, ok := t.Elem().(*types.Named)
		return ok && named.Obj().Pkg() != nil && named.Obj().Pkg().Path() == "github.com/cairn-storage/cairn"
	case *types.Struct:
		for field := range t.Fields() {
			if containsRowPointer(field.Type()) {
				return true
			}
		}
	}
	return false
}
