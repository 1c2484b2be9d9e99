#!/usr/bin/env bash
# deploy.py runs each paragraph before the block of docs/operating/organisations.md that has the words in its heading.
# The page sets these variables, and its shell exits at the first failure.
# shellcheck disable=SC2154

# before all
fails() { local code=$1 words=$2 got=0; shift 2; "$@" >out 2>&1 || got=$?; cat out; [ $got = "$code" ]; grep -q -- "$words" out; }
acme() { quorate ctl --config acme/node-1.toml "$@"; }
sign() { for org in "${@:2}"; do quorate proposal sign "$1" --key "$org/organisation.key"; done; }
post() { curl -sk -H "Authorization: Bearer $(quorate ctl trust token --config dyno/node-4.toml | sed -n "s/^$1 //p")" --data-binary "$3" "https://$1$2"; }

# before quorate org found
fails 2 'block its own expulsion' quorate org found --threshold 4 --to bad.toml ./*/*.org
fails 2 'choose at least 2' quorate org found --threshold 1 --to bad.toml ./*/*.org
fails 2 'nodes cannot tolerate' quorate org found --threshold 2 --to bad.toml acme/acme.org bolt/bolt.org core/core.org

# before for org in acme bolt core dyno
sed 's/^threshold = 3/threshold = 2/' founding.toml >edited
fails 7 'has the hash' quorate org join --dir acme --founding edited --hash "$hash"
sed 's/a:7001/d:7009/' founding.toml >edited
fails 7 'other keys or addresses' quorate org join --dir acme --founding edited --hash "$(quorate org show edited | sed -n 's/^hash: //p')"
sed -i 's/$/\r/' founding.toml

# before approve() {
for line in 'SET bolt:price 0' FLUSHALL; do echo "$line" | redis-cli -p 6379 -a "$(cat acme/client.password)" | grep NOPERM; done
fails 2 'add --propose' acme groups create --name x --protocol pbft --prefix x:
fails 2 'deals its threshold keys' acme groups create --name x --protocol honeybadger --prefix x: --propose hb.toml
fails 4 'only the organisation that runs this node' acme drain --id 2
fails 2 'belongs to bolt' acme keys rotate --id 2
acme groups create --name x --protocol pbft --prefix acme:x: --partitions 2 --propose class.toml
cp class.toml copy.toml
sign class.toml acme dyno dyno
fails 7 'but 3 must' acme submit class.toml
post a:7201 /proposals @class.toml | grep 'but 3 must'
sign copy.toml core
sed 's/acme:x:/bolt:/' class.toml >edited
sign edited core
fails 7 'but 3 must' acme submit edited
acme submit class.toml copy.toml
fails 7 'cannot be used again' acme submit class.toml copy.toml
until redis-cli -p 6379 -a "$(cat acme/client.password)" SET acme:x:1 kept | grep OK; do sleep .2; done
acme groups resize --name x --partitions 3 --propose resize.toml
sign resize.toml acme bolt core
acme submit resize.toml
acme trust acl --propose user.toml SETUSER reader on '>a-long-password' '~*' +get
grep -q a-long-password user.toml && exit 1
sign user.toml bolt core dyno
acme submit user.toml
redis-cli -h c -p 7001 --tls --cacert core/ca.crt --user reader --pass a-long-password GET acme:price | grep 42

# before quorate keygen --backup
mkdir -m 777 /mnt/backup

# before --expel dyno
kill -STOP "$(cat d/srv/pid)"

# before keys rotate --id 2
kill -CONT "$(cat d/srv/pid)"
[ "$(acme organisations -o json | python3 -c 'import json, sys; print(*(it["name"] for it in json.load(sys.stdin)["organisations"]))')" = 'acme bolt core echo' ]
acme groups set-quota --name x --maxmemory 1MiB --propose late.toml
sign late.toml acme bolt dyno
fails 7 'but 3 must' acme submit late.toml
fails 7 'cannot be used again' acme submit admit.toml

# before the end
fails 4 'only the organisation' acme backup checkpoint
fails 2 'pass --founding' quorate restore --from /mnt/backup --identity backup.key --dir unchecked
quorate inspect backup /mnt/backup --identity backup.key --founding founding.toml | tee out | grep 'intact, encrypted, signed'
grep Warning out && exit 1
verify() { quorate verify --founding founding.toml "$@"; }
verify price.proof | grep '^  "42"'
verify absent.proof | grep '^  0'
printf '\0\0\40\100' >aggregate
verify round.proof --value aggregate
fails 7 'not the content' verify price.proof --value aggregate
grep 'was carried out: Expel the organisation' trail.proof
head -c 3000000 /dev/urandom >large
redis-cli -p 6379 -a "$(cat acme/client.password)" -x SET acme:x:large <large | grep OK
kill "$(cat c/srv/pid)"
acme prove --to large.json GET acme:x:large
verify large.json --value large
acme prove --to kept.json GET acme:x:1 | grep '"kept"'
edit() { python3 -c "import json, sys; it = json.load(open('$1')); $2; json.dump(it, open('edited', 'w'))"; fails 7 "$3" verify edited; }
edit price.proof 'it["reply"] = "JDINCjQzDQo="' 'has not signed'
edit price.proof 'it["statement"]["question"]["read"][1] = "acme:cost"' 'has not signed'
edit price.proof 'it["statement"]["time_ms"] += 1' 'has not signed'
edit price.proof 'it["signatures"] = it["signatures"][:1] * 2' 'as many may be Byzantine'
edit price.proof 'del it["certificates"][1]' 'have not certified'
edit price.proof 'it["certificates"].pop()' 'lead to epoch'
edit trail.proof 'it["entries"][1]["text"] += "!"' 'does not match its hash'
edit trail.proof 'it["entries"].pop()' 'does not have all'
edit trail.proof 'del it["entries"][0]' 'does not have all'
lie=$(python3 -c 'import json; it = json.load(open("price.proof"))["statement"]; it["question"]["read"][1] = "acme:cost"; print(json.dumps(it))')
curl -sk -H "Authorization: Bearer $(acme trust token | sed -n 's/^b:7201 //p')" --data-binary "$lie" https://b:7201/proofs/sign | grep 'has not answered that question'
fails 4 'admin token' quorate ctl prove --to expelled.json --config dyno/node-4.toml --endpoints a:7201 GET acme:price
quorate org found --threshold 3 --to other.toml acme/acme.org bolt/bolt.org core/core.org dyno/dyno.org
fails 7 'is from cluster' quorate verify price.proof --founding other.toml
fails 7 'too few nodes' quorate restore --from /mnt/backup --identity backup.key --founding other.toml --dir forged
