// Package importer is the input of TestImportersDoNotCompileTables.
package importer

import "github.com/cairn-storage/cairn/fsm"

// View makes the compiler read all types of the state.
func View(m *fsm.Machine) *fsm.View { return m.View() }
