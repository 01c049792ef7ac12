package ganesha

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/record"
)

// hasAlias reports whether a served entry is also exported under its readable name. claims is the
// result of countClaims.
func hasAlias(entry record.Entry, claims map[string]int) bool {
	return entry.AliasNumber != 0 && claims[entry.Spec.Name] == 1
}

// countClaims counts the exports with each name. Several exports claim one name until all of them
// have learned of a rename.
func countClaims(r *record.Record) map[string]int {
	claims := make(map[string]int)
	for _, entry := range r.Entries() {
		claims[entry.Spec.Name]++
	}
	return claims
}

// trackAliases returns the export IDs of the served aliases, and whether a removed alias may still
// have requests. The caller must hold e.state.
func (e *Exporter) trackAliases(served map[string]record.Entry) (numbers []uint16, isDraining bool) {
	claims, current := countClaims(e.record), make(map[uint16]drivers.ExportID)
	for _, entry := range served {
		if hasAlias(entry, claims) {
			current[entry.AliasNumber] = entry.Spec.ID
			numbers = append(numbers, entry.AliasNumber)
		}
	}
	for number, id := range e.aliases {
		if _, isServed := current[number]; !isServed && e.server.isInUse(number) {
			current[number], isDraining = id, true
		}
	}
	e.aliases = current
	return numbers, isDraining
}

// numbersInUse returns the export IDs through which requests may reach the entry's directory. The
// caller must hold e.state.
func (e *Exporter) numbersInUse(entry record.Entry) []uint16 {
	numbers := []uint16{entry.Number}
	for number, id := range e.aliases {
		if id == entry.Spec.ID {
			numbers = append(numbers, number)
		}
	}
	return numbers
}

// offersName reports whether clients can use the export's readable name, or will as soon as no
// other export claims it.
func (e *Exporter) offersName(ctx context.Context, id drivers.ExportID) (bool, error) {
	if err := e.lockState(ctx); err != nil {
		return false, err
	}
	defer e.state.Release(1)
	entry, _ := e.record.Entry(id)
	if !hasAlias(entry, countClaims(e.record)) {
		return entry.Spec.Name != "", nil
	}
	err := e.checkServed(entry.AliasNumber)
	if err != nil {
		e.config.Logger.Warn("ganesha: share is served only by its ID", "name", entry.Spec.Name, "error", err)
	}
	return err == nil, nil
}
