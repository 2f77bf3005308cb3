require('../post.cjs').runAfterJob('diagnose.sh');
