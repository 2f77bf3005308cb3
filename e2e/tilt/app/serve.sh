#!/bin/sh
echo 'first server' | tee /www/version
exec httpd -f -p 8080 -h /www
