package audit

import (
	"strconv"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// resourceFields lists the request fields that identify a resource. Other fields are not logged,
// because they could contain a secret, such as a transfer's key.
var resourceFields = []string{
	"project", "share", "volume", "group", "snapshot", "replica", "node", "pool", "type", "name", "id", "rule", "kind", "who", "level", "user", "role", "host", "size",
	"network", "server", "service", "repository",
}

// pathField is the request field with a path in a snapshot, which has the type bytes.
const pathField = "path"

// ResourceOf returns the names and values of the request fields that identify its resource.
func ResourceOf(request protoreflect.Message) map[string]string {
	found := make(map[string]string)
	collectResourceFields(request, found)
	return found
}

func collectResourceFields(message protoreflect.Message, found map[string]string) {
	known := message.Descriptor().Fields()
	for _, name := range resourceFields {
		f := known.ByName(protoreflect.Name(name))
		if f == nil || f.IsList() || f.IsMap() || f.Message() != nil || !message.Has(f) {
			continue
		}
		found[name] = message.Get(f).String()
	}
	if f := known.ByName(pathField); f != nil && f.Kind() == protoreflect.BytesKind && message.Has(f) {
		quoted := strconv.Quote(string(message.Get(f).Bytes())) // A file name may be invalid UTF-8.
		found[pathField] = quoted[1 : len(quoted)-1]
	}
	for _, part := range []protoreflect.Name{"target", "user", "type", "token", "grant", "document", "project", "range"} {
		if f := known.ByName(part); f != nil && !f.IsList() && f.Message() != nil && message.Has(f) {
			collectResourceFields(message.Get(f).Message(), found)
		}
	}
}
