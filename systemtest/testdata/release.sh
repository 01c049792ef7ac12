# shellcheck shell=bash disable=SC1091,SC2154 # the archive has ./env, and the test sets the variables
# Three servers go on with the data of the first release, and what was done with its commands is done again.
# $archive holds that data, $dir is empty.
tar -xzf "$archive" -C "$dir"
sed -i "s#DIR#$dir#" "$dir"/n*/cairn.toml
cairn dev --nodes 3 --data-dir "$dir" > "$dir/env" &
while kill -0 %1 && ! grep -q CAIRN_CONFIG "$dir/env"; do sleep 0.2; done
. "$dir/env"

is() { [[ $1 == "$2" ]] || { echo "is «$1», was «$2»"; exit 1; }; }
password=$(grep -o '"password": *"[A-Z0-9]*"' "$dir/alice.json" | grep -o '[A-Z0-9]\{8,\}')
url=$(cairn share show docs -o json | grep -o 'https://[^"]*' | head -1)
get() { curl -sS --fail --cacert "$dir/ca.pem" -u "alice:$password" "$@"; }

is "$(cairn share list -H -o name | tr '\n' ' ')" "share/copy share/docs share/late "
is "$(cairn access list docs -H | tr -s ' ' | cut -d ' ' -f 1-4 | tr '\n' ,)" "ip 10.0.0.0/8 ro active,ip 127.0.0.1 rw active,user alice rw active,"
is "$(cairn quota show web -H | sed -n 2p)" 0/10
is "$(get "${url}report.txt")" second

# What stood in snapshots, and on standbys.
cairn snapshot allow docs before ip 127.0.0.1
before=$(cairn snapshot show docs before -o json | grep -o 'https://[^"]*' | head -1)
is "$(get "${before}report.txt")" first
cairn share promote docs --yes
is "$(get "${url}report.txt")" second
cairn share revert docs before --yes
is "$(get "${url}report.txt")" first

# New things beside the old.
get -T "$dir/ca.pem" "$url"
cairn share create new --type gold --replicas 2 --size 10MiB
kill %1
