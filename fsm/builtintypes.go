package fsm

import (
	"encoding/json"
	"fmt"

	"github.com/cairn-storage/cairn"
)

// yieldingTypesVersion is the command version that introduced cairn.YieldingTypes.
const yieldingTypesVersion = 11

// VersionOfBuiltInType returns the command version from which a cluster offers a built-in type. A
// type that a later release adds needs a case of its own.
func VersionOfBuiltInType(t *cairn.ShareType) uint32 {
	switch {
	case cairn.YieldingType(t.Name) != nil:
		return yieldingTypesVersion
	case t.PutsFilesOnVolume():
		return VolumeSharesVersion
	}
	return BuiltInTypesVersion
}

// isYieldingType reports whether t, which may be nil, is one of cairn.YieldingTypes. One whose
// description or extra specs an operator has changed is the operator's own.
func (v *View) isYieldingType(t *cairn.ShareType) bool {
	if t == nil {
		return false
	}
	builtIn := cairn.YieldingType(t.Name)
	return builtIn != nil && v.hasVersion(VersionOfBuiltInType(builtIn)) && t.Description == builtIn.Description && firstDifferingField(t, builtIn) == ""
}

// freeNamesFor renames the stored built-in types that have the name or the display name of an
// operator's type. They retain their IDs, and so their shares, schedules and quotas.
func (tx *Tx) freeNamesFor(own *cairn.ShareType) {
	if old := tx.Type(own.Name); tx.isYieldingType(old) && old.ID() != own.StoredID {
		tx.renameYieldingType(old)
	}
	if old := tx.TypeByLabel(own.Format, own.Label()); tx.isYieldingType(old) && old.Label() == old.Name && old.ID() != own.StoredID {
		tx.renameYieldingType(old)
	}
}

func (tx *Tx) renameYieldingType(old *cairn.ShareType) {
	row := *old
	row.Name, row.StoredID, row.Revision = old.Name+"-builtin", old.ID(), old.Revision+1
	for n := 2; tx.Type(row.Name) != nil || tx.TypeByLabel(row.Format, row.Name) != nil; n++ {
		row.Name = fmt.Sprintf("%s-builtin-%d", old.Name, n)
	}
	if row.DisplayName == old.Name {
		row.DisplayName = ""
	}
	tx.renameType(old.Name, row.Name)
	putRow(tx, tx.types, &row)
	tx.emitEvent("type.renamed", "", cairn.Ref{Kind: cairn.KindType, Name: row.Name}, old.Name, row.Name)
}

// renameTypeOfConversions keeps a running conversion from ending with another type of the old name.
func (tx *Tx) renameTypeOfConversions(from, to string) {
	var renamed []*cairn.Task
	for old := range tx.Tasks("") {
		if tx.runningExclusiveTask(old.Share, cairn.TaskConvert) != nil && paramsOfConversion(old).Type == from {
			params, task := paramsOfConversion(old), *old
			params.Type = to
			text, _ := json.Marshal(params) // A string and a number always have an encoding.
			task.Params = string(text)
			renamed = append(renamed, &task)
		}
	}
	for _, task := range renamed {
		tx.updateTask(task)
	}
}
