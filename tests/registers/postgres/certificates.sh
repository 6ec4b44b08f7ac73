# Writes NAME.crt and NAME.key into the current folder, in the ways that the manual of Postgres describes.
# Before OpenSSL 3.2, a certificate without extensions has version 1.
set -eu
umask 077

# certificate NAME COMMON_NAME ISSUER [EXTENSIONS [DAYS]]
certificate() {
  [ -f "$1.key" ] || openssl ecparam -genkey -name prime256v1 -noout -out "$1.key"
  options="-CA $3.crt -CAkey $3.key -CAcreateserial"
  [ "$3" != "$1" ] || options="-signkey $1.key"
  printf '%b\n' "${4:-}" > extensions
  [ -z "${4:-}" ] || options="$options -extfile extensions"
  openssl req -new -key "$1.key" -subj "/CN=$2" | openssl x509 -req -text -days "${5:-2}" $options -out "$1.crt"
}
ca=basicConstraints=critical,CA:true

certificate old_root old_root old_root $ca 0
certificate root root root $ca
certificate expired localhost root '' 0
openssl req -new -x509 -days 2 -nodes -text -subj /CN=localhost -keyout own.key -out own.crt
certificate own_v1 localhost own_v1
certificate other_root root other_root $ca
certificate middle middle root $ca
certificate narrow narrow root "$ca\nnameConstraints=permitted;DNS:db.example"
cp own.key plain.key
certificate plain localhost root
certificate modern db root subjectAltName=DNS:localhost
certificate other_name localhost root subjectAltName=DNS:db.example
certificate number 127.0.0.1 root
certificate for_clients localhost root extendedKeyUsage=clientAuth
certificate for_signing localhost root "$ca\nkeyUsage=keyCertSign"
certificate client holder root
certificate by_narrow db.invalid narrow
cat narrow.crt >> by_narrow.crt
for issuer in middle number old_root; do
  certificate "by_$issuer" localhost $issuer
  cat $issuer.crt >> "by_$issuer.crt"
done
certificate alone localhost middle
cat root.crt middle.crt > bundle.crt

# Those with 0 days expire.
sleep 1
