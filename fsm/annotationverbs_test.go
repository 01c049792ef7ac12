package fsm

import (
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
)

// annotationVerbs maps the test script verbs for annotations and documents to their command
// builders.
var annotationVerbs = map[string]func(*story, *args) Command{
	"annotate": func(_ *story, a *args) Command {
		return &Annotate{a.positionalArg(0), a.takePrefixed("set"), strings.Fields(a.takeValue("remove", "")), a.takePrefixed("expect")}
	},
	"update-snapshot": func(_ *story, a *args) Command {
		return &UpdateSnapshot{ID: cairn.SnapshotID(a.positionalArg(0)), DisplayName: new(a.takeValue("display", "")), SetMetadata: a.takePrefixed("set")}
	},
	"update-access": func(_ *story, a *args) Command {
		return &UpdateAccess{cairn.RuleID(a.positionalArg(0)), a.takePrefixed("set"), strings.Fields(a.takeValue("remove", ""))}
	},
	"put-document": func(_ *story, a *args) Command {
		var consumer *string
		if name := a.takeValue("reserve", ""); name != "" {
			consumer = &name
		}
		return &PutDocument{cairn.Document{
			Kind: a.positionalArg(0), ID: a.positionalArg(1), Project: cairn.ProjectID(a.takeValue("project", "web")), Owner: cairn.ShareID(a.takeValue("owner", "")),
			Key: a.takeValue("key", ""), Data: a.takeValue("data", ""), Version: uint64(a.takeInt("version")), ReservedFor: consumer,
		}}
	},
	"record-unplaced": func(_ *story, a *args) Command {
		return &RecordUnplacedShare{UnplacedShare{
			ID: cairn.ShareID(a.positionalArg(0)), Project: "web", Type: cairn.DefaultType, Format: cairn.Format(a.takeValue("format", "files")), Reason: a.takeValue("reason", ""),
		}}
	},
	"delete-document": func(_ *story, a *args) Command {
		return &DeleteDocument{a.positionalArg(0), a.positionalArg(1), cairn.ProjectID(a.takeValue("project", "web")), uint64(a.takeInt("version"))}
	},
}

func renderDocument(d *cairn.Document) string {
	return fmt.Sprintf("%s of %q, version %d", d.Ref(), d.Project, d.Version) + renderOptionalFields([]optionalField{{"owner", string(d.Owner)}, {"key", d.Key}, {"data", d.Data}})
}

// renderRowWithDetails is like renderRow, but adds the fields that few stories use.
func renderRowWithDetails(v *View, c Change) string {
	text := renderRow(v, c)
	if s := getRow(v.snapshots, c.Key); c.Table == TableSnapshots && s != nil && s.DisplayName != nil {
		text += fmt.Sprintf(", shown as %q with %v", *s.DisplayName, s.Metadata)
	}
	if r := getRow(v.rules, c.Key); r != nil && r.Metadata != nil {
		text += fmt.Sprintf(", metadata %v", r.Metadata)
	}
	if found := v.Annotated(c.Key); text != "" && found != nil && found.Annotations != nil {
		text += fmt.Sprintf(", annotations %v", found.Annotations)
	}
	return text
}
