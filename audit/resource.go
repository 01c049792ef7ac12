package audit

import "google.golang.org/protobuf/reflect/protoreflect"

// fields are what names a resource in a request. Everything else is left out, since it could be a secret, such as the key of a transfer.
var fields = []string{
	"project", "share", "volume", "group", "snapshot", "replica", "node", "pool", "type", "name", "id", "rule", "kind", "who", "level", "user", "role", "host", "size",
}

// ResourceOf returns what names the resource of a request.
func ResourceOf(request protoreflect.Message) map[string]string {
	found := make(map[string]string)
	collect(request, found)
	return found
}

func collect(message protoreflect.Message, found map[string]string) {
	known := message.Descriptor().Fields()
	for _, name := range fields {
		f := known.ByName(protoreflect.Name(name))
		if f == nil || f.IsList() || f.IsMap() || f.Message() != nil || !message.Has(f) {
			continue
		}
		found[name] = message.Get(f).String()
	}
	for _, part := range []protoreflect.Name{"target", "user", "type", "token", "grant"} {
		if f := known.ByName(part); f != nil && !f.IsList() && f.Message() != nil && message.Has(f) {
			collect(message.Get(f).Message(), found)
		}
	}
}
