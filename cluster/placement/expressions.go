package placement

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/expr-lang/expr"
	"github.com/expr-lang/expr/file"
	"github.com/expr-lang/expr/vm"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Extra specs that let a share type control placement. Their values are github.com/expr-lang/expr
// expressions over exprEnv.
const (
	// SpecFilter is a boolean expression that selects the pools that may host a share.
	SpecFilter = "placement:filter"
	// SpecGoodness is an expression that scores a pool from 0 to 100. Higher is better.
	SpecGoodness = "placement:goodness"
)

// exprEnv holds the variables that placement expressions can use. Their names must not change,
// because stored share types refer to them.
type exprEnv struct {
	Size     int64    `expr:"size"`
	Protocol string   `expr:"protocol"`
	Zone     string   `expr:"zone"`
	Pool     poolFact `expr:"pool"`
	Node     nodeFact `expr:"node"`
	MiB      int64    `expr:"MiB"`
	GiB      int64    `expr:"GiB"`
	TiB      int64    `expr:"TiB"`
}

type poolFact struct {
	Name         string   `expr:"name"`
	Driver       string   `expr:"driver"`
	Total        int64    `expr:"total"`
	Promised     int64    `expr:"promised"`
	Free         int64    `expr:"free"`
	Capabilities []string `expr:"capabilities"`
	Protocols    []string `expr:"protocols"`
}

type nodeFact struct {
	Name   string            `expr:"name"`
	Zone   string            `expr:"zone"`
	Labels map[string]string `expr:"labels"`
	Active int               `expr:"active"`
}

func newExprEnv(req Request, c Candidate) exprEnv {
	f := exprEnv{
		Size: req.Size, Protocol: string(req.Protocol), Zone: req.Zone, MiB: 1 << 20, GiB: 1 << 30, TiB: 1 << 40,
		Pool: poolFact{Name: c.Pool.Name, Driver: c.Pool.Driver, Total: c.Pool.Total, Promised: c.Provisioned, Free: c.Free},
	}
	if slices.Contains(req.offSiteZones, c.zone()) {
		f.Zone = c.zone()
	}
	for _, capability := range c.Pool.Capabilities {
		f.Pool.Capabilities = append(f.Pool.Capabilities, string(capability))
	}
	for _, protocol := range c.Pool.Protocols {
		f.Pool.Protocols = append(f.Pool.Protocols, string(protocol))
	}
	if req.Type != nil && req.Type.PutsFilesOnVolume() {
		for _, protocol := range cairn.Protocols(cairn.FormatFiles) {
			if fsm.CanServe(c.Pool, req.Type, protocol) && !slices.Contains(c.Pool.Protocols, protocol) {
				f.Pool.Protocols = append(f.Pool.Protocols, string(protocol))
			}
		}
	}
	if c.Node != nil {
		f.Node = nodeFact{Name: c.Node.Name, Zone: c.Node.Zone, Labels: c.Node.Labels, Active: c.Leaders}
	}
	return f
}

// CheckSpec returns cairn.ErrInvalid if a placement expression does not compile.
func CheckSpec(key, text string) error {
	if _, err := compileExpression(key, text); err != nil {
		return fmt.Errorf("extra spec %s: %s: %w: %w", key, strconv.Quote(text), err, cairn.ErrInvalid)
	}
	return nil
}

// typeNameReplacer replaces Go type names in compile errors with the names that expressions use.
var typeNameReplacer = strings.NewReplacer("type placement.poolFact", "pool", "type placement.nodeFact", "node")

// compileExpression compiles a placement expression. It disables now(), so that the result depends
// only on exprEnv.
func compileExpression(key, text string) (*vm.Program, error) {
	result := expr.AsBool()
	if key == SpecGoodness {
		result = expr.AsFloat64()
	}
	program, err := expr.Compile(text, expr.Env(exprEnv{}), result, expr.WarnOnAny(), expr.DisableBuiltin("now"))
	var where *file.Error
	if errors.As(err, &where) {
		err = fmt.Errorf("character %d: %s", where.Column+1, typeNameReplacer.Replace(where.Message))
	}
	return program, err
}

// expressions holds a share type's compiled expressions for filtering and scoring pools. A field is
// nil if the share type has no such expression.
type expressions struct{ filter, goodness *vm.Program }

// compileTypeExpressions compiles a share type's placement expressions. An error means that a newer
// version of Cairn, with more variables or functions, created the share type.
func compileTypeExpressions(t *cairn.ShareType) (w expressions, err error) {
	if t == nil {
		return w, nil
	}
	for key, program := range map[string]**vm.Program{SpecFilter: &w.filter, SpecGoodness: &w.goodness} {
		if text := t.Specs[key]; text != "" {
			if *program, err = compileExpression(key, text); err != nil {
				return w, fmt.Errorf("type %s: extra spec %s: %w: %w", t.Name, key, err, cairn.ErrNotSupported)
			}
		}
	}
	return w, nil
}

// rejectionReason returns why the share type's filter expression rejects the pool, or "". A runtime
// error, such as a division by zero, rejects the pool.
func (w expressions) rejectionReason(req Request, c Candidate) string {
	if w.filter == nil {
		return ""
	}
	result, err := expr.Run(w.filter, newExprEnv(req, c))
	if err != nil {
		return "the type's expression fails for it: " + exprErrorMessage(err)
	}
	if result == true {
		return ""
	}
	return "the type excludes it: " + w.filter.Source().String()
}

// evalScoreExpression evaluates the share type's scoring expression (SpecGoodness) for the pool,
// scaled to between 0 and 1. As in OpenStack Cinder, an expression that fails or is out of range
// scores 0.
func (w expressions) evalScoreExpression(req Request, c Candidate) float64 {
	result, err := expr.Run(w.goodness, newExprEnv(req, c))
	if value, ok := result.(float64); ok && err == nil && value >= 0 && value <= 100 {
		return value / 100
	}
	return 0
}

func exprErrorMessage(err error) string {
	var where *file.Error
	if errors.As(err, &where) {
		return where.Message
	}
	return err.Error()
}
