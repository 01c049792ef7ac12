package mirror

import (
	"slices"

	"github.com/cairn-storage/cairn/internal/block"
)

// A cell is what a row of a decision table requires of one input.
type cell int

const (
	no cell = iota
	yes
	either
)

// A row is one case of a decision table. It has a cell for each input.
type row[Decision any] struct {
	name string
	when []cell
	then Decision
}

func (r row[Decision]) matches(inputs []bool) bool {
	return slices.EqualFunc(r.when, inputs, func(c cell, input bool) bool { return c == either || (c == yes) == input })
}

// findRow returns the row for some inputs. Exactly one matches, so their order means nothing.
func findRow[Decision any](table []row[Decision], inputs ...bool) (row[Decision], error) {
	i := slices.IndexFunc(table, func(r row[Decision]) bool { return r.matches(inputs) })
	if i < 0 {
		return row[Decision]{}, block.NewViolation("no case of recovery matches %v", inputs)
	}
	return table[i], nil
}
